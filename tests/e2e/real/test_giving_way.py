"""Trainings give way three times, and change their node each time."""

from itertools import pairwise

import pytest
from mesh import PAUSED, SERVER, until
from sides import Local, Remote


@pytest.mark.parametrize("script", ["saves_with_trainer.py", "saves_with_lightning.py"])
def test_the_weights_are_those_of_a_run_that_is_interrupted_locally(mesh, new_project, script):
    local = Local(mesh, new_project())
    for _ in range(3):
        local.cancel(local.start(script).until_printed(PAUSED))
    local.run(script)
    expected = (local.folder / "runs/weights").read_text()

    mesh.add("beta", *SERVER)
    side = Remote(mesh, new_project())
    run = side.start(script, options=["--preemptible", "--out", "runs", "--name", "training"])

    def training():
        return next(job for job in mesh.ask("jobs", "--all") if job["name"] == "training")

    for done in range(3):
        until("it pauses", lambda done=done: run.stdout.count(PAUSED) > done, 240)
        node = training()["node_name"]
        if done == 0:
            options = ["--no-upload", "--name", "other", "--node", node, "--gpus", "4"]
            mesh.gpuvine("submit", *options, "sleep", "1000").output()
            undo = ["laptop", "cancel", "other"]
        elif done == 1:
            mesh.on(node, "lend", "--owner", "bob").output()
            mesh.on(node, "reclaim").output()
            undo = [node, "lend"]
        else:
            mesh.on(node, "drain").output()
            undo = [node, "undrain"]
        until("it has moved", lambda node=node: training()["node_name"] not in (None, node), 240)
        mesh.on(*undo).output()
    run.output()

    job = training()
    nodes = [attempt["node_name"] for attempt in [*job["earlier"], job]]
    assert len(nodes) == 4
    assert all(one != other for one, other in pairwise(nodes))
    assert (side.folder / "runs/weights").read_text() == expected
