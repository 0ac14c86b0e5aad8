"""The commands of the skill in the real sandboxes of Codex and of Anthropic's sandbox runtime."""

import json
import os
import re
import shutil
from pathlib import Path

import pytest
from mesh import LAPTOP, SERVER, Mesh

SKILL = (Path(__file__).parents[3] / "skills/gpuvine/SKILL.md").read_text()

TRAIN = """\
import argparse, pathlib, time
parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float)
parser.add_argument("--dir", type=pathlib.Path, default="runs")
args = parser.parse_args()
if args.lr == 0.01:
    time.sleep(3600)
args.dir.mkdir(parents=True, exist_ok=True)
(args.dir / "loss").write_text(str(args.lr))
print("trained with", args.lr)
"""


def blocks(language):
    return re.findall(rf"```{language}\n(.*?)```", SKILL, re.DOTALL)


class Agent:
    """Runs each command in a new sandbox, as coding agents do."""

    def __init__(self, mesh, sandbox):
        self.mesh, self.sandbox = mesh, sandbox
        self.project = mesh.root / "home/project"
        self.project.mkdir()
        (self.project / "train.py").write_text(TRAIN)
        (self.project / "gpuvine.toml").write_text(blocks("toml")[0])
        (mesh.root / "home/.codex").mkdir()
        (mesh.root / "bin").mkdir()
        shutil.copy(mesh.program, mesh.root / "bin/gpuvine")

    def start(self, script, allows_sockets=True, variables=None):
        if self.sandbox == "codex":
            network = f"sandbox_workspace_write.network_access={json.dumps(allows_sockets)}"
            before = ["codex", "sandbox", "-c", "sandbox_mode=workspace-write", "-c", network]
        else:
            network = {"allowedDomains": [], "deniedDomains": []}
            settings = {
                "network": {**network, "allowAllUnixSockets": allows_sockets},
                "filesystem": {"denyRead": [], "allowWrite": ["."], "denyWrite": []},
            }
            (self.mesh.root / "srt.json").write_text(json.dumps(settings))
            before = ["srt", "--settings", self.mesh.root / "srt.json"]
        path = f"{self.mesh.root}/bin:{os.environ['PATH']}"
        env = {"PATH": path, "GPUVINE_DIR": str(self.mesh.root / "laptop"), **(variables or {})}
        return self.mesh.start([*before, "--", "sh", "-c", script], self.project, env)

    def refusal(self, script, **options):
        command = self.start(script, **options)
        assert command.wait() != 0, command
        return command.stderr


@pytest.fixture
def mesh():
    with Mesh.temporary() as mesh:
        yield mesh


@pytest.fixture(params=["codex", "srt"])
def agent(request, mesh):
    return Agent(mesh, request.param)


def start_nodes(mesh, settings):
    for node, options in (("laptop", LAPTOP), ("server", SERVER)):
        (mesh.root / node).mkdir()
        (mesh.root / node / "config.toml").write_text(settings)
        mesh.add(node, *options)


def test_each_refusal_names_what_the_user_has_to_allow(mesh, agent):
    start_nodes(mesh, "")
    blocked = agent.refusal("gpuvine gpus", allows_sockets=False)
    assert "a sandbox blocks the daemon's socket" in blocked
    assert "`allow_sandboxes = true`" in agent.refusal("gpuvine gpus")


def test_the_commands_of_the_skill_work(mesh, agent):
    start_nodes(mesh, "allow_sandboxes = true")
    ids, printed = {}, {}
    for line in "".join(blocks("sh")).splitlines():
        assignment = re.fullmatch(r"(\w+)=\$\((.*)\)", line)
        output = agent.start(assignment[2] if assignment else line, variables=ids).output()
        if assignment:
            ids[assignment[1]] = output.strip()
        printed[line] = output

    assert (agent.project / "runs/loss").read_text() == "0.001"
    assert (agent.project / "runs/low/loss").read_text() == "0.0001"
    assert printed['gpuvine logs -n 20 "$job"'] == "trained with 0.001\n"
    [first] = printed['gpuvine wait --any --timeout 90s "$low" "$high"'].splitlines()
    assert first.startswith(f"{ids['low']} succeeded")
    assert ids["high"] in printed["gpuvine jobs --state running,waiting"]
    assert agent.start(f"gpuvine wait {ids['high']}").wait() != 0
    assert mesh.ask("show", ids["high"])["state"] == "cancelled"

    again = agent.start(f"gpuvine rerun --yes --detach {ids['job']}").output().strip()
    assert agent.start(f"gpuvine wait {again}").output().startswith(f"{again} succeeded")


def test_a_sandbox_is_no_admin(mesh, agent):
    start_nodes(mesh, "allow_sandboxes = true")
    for command in ("drain", "leave", "limits set ada --gpus 1"):
        assert "a sandbox" in agent.refusal(f"gpuvine {command}")


@pytest.mark.parametrize("before", ["", "unshare --user --pid --fork"])
def test_a_task_cannot_use_the_daemon(mesh, agent, before):
    start_nodes(mesh, "allow_sandboxes = true")
    # The task has a copy of the program, and tries its own node and the other daemon.
    shutil.copy(mesh.program, agent.project / "client")
    for node in ("server", "laptop"):
        inner = f"{before} ./client --dir {mesh.root / node} submit --name inner --gpus 0 true"
        told = agent.refusal(f"gpuvine run --upload-max 2G -- {inner}")
        assert re.search("cannot use this node's daemon|no daemon|no permission", told), told
    assert "inner" not in [job["name"] for job in mesh.ask("jobs", "--all")]
