"""Trainings on two of three servers without a shared directory end with a local run's weights.

GPUVINE_ROUNDS says how often a node of the training with FSDP is killed.
"""

import os
import random
import re
import time

import pytest
from mesh import SERVER, until
from sides import Local, Remote

SCRIPTS = ["sharded.py", "trainer_on_nodes.py"]
STEPS = "--steps=60"
OPTIONS = ["--nodes", "2", "--out", "runs"]
KILLS = [("sharded.py", seed) for seed in range(int(os.environ.get("GPUVINE_ROUNDS", "2")))]

local_weights = {}


@pytest.fixture
def side(mesh, new_project, script):
    if script not in local_weights:
        local = Local(mesh, new_project())
        local.run("torchrun", "--nproc-per-node", "2", script, STEPS)
        local_weights[script] = (local.folder / "runs/weights").read_text()

    mesh.add("beta", *SERVER)
    mesh.add("gamma", *SERVER)
    return Remote(mesh, new_project())


def check_end(side, script, printed):
    steps = re.findall(r"starting at step (\d+)", printed)
    assert len(steps) == 2 and steps[0] == steps[1] != "0", printed
    assert (side.folder / "runs/weights").read_text() == local_weights[script]


def start_slowly(side, words, options):
    """Returns the job and its nodes, when the mesh has a backup of its first checkpoint."""
    arguments = side.arguments(["torchrun", *words, STEPS, "--slow"], [*OPTIONS, *options])
    job = side.mesh.gpuvine("submit", *arguments, folder=side.folder).output().strip()

    def has_backup():
        manifests = side.mesh.root.glob("*/files/manifests/*")
        stored = [path.read_bytes() for path in manifests if path.is_file()]
        return sum(b"/.metadata" in one or b"/trainer_state" in one for one in stored) > 1

    until("a checkpoint is backed up", has_backup, 240)
    return job, [task["node_name"] for task in side.mesh.ask("jobs")[0]["gang"]["tasks"]]


def finish(side, script, job):
    side.mesh.gpuvine("wait", job).output()
    check_end(side, script, side.mesh.gpuvine("logs", "--stdout", job).output())


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_second_run_resumes(side, script):
    side.run("torchrun", script, "--steps=5", options=[*OPTIONS, "--exclude", "gamma"])
    printed = side.run("torchrun", script, STEPS, options=[*OPTIONS, "--exclude", "alpha"])
    check_end(side, script, printed)


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_preempted_training_resumes(side, script):
    job, nodes = start_slowly(side, [script], ["--preemptible"])
    side.mesh.on(nodes[1], "drain").output()
    finish(side, script, job)


@pytest.mark.parametrize(("script", "seed"), [*KILLS, ("trainer_on_nodes.py", 0)])
def test_a_training_survives_a_node_that_is_killed_at_a_random_moment(side, script, seed):
    words = [script, "--in-place"] if seed % 2 else [script]
    job, nodes = start_slowly(side, words, ["--restart-on", "node-loss:10s"])

    chance = random.Random(seed)
    time.sleep(chance.uniform(1, 12))
    side.mesh.daemons[chance.choice(nodes)].kill()
    finish(side, script, job)
