"""Programs that record experiments: TensorBoard, wandb, Hydra and GitPython."""

import json
import re
import time
import urllib.error
import urllib.request

import pytest
from mesh import PAUSED, until
from sides import Local


def plot(url, run):
    """The points that TensorBoard shows for a run."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(f"{url}data/plugin/scalars/scalars?tag=loss&run={run}") as answer:
            return [(step, value) for _, step, value in json.load(answer)]
    except urllib.error.HTTPError:
        return []


def test_tensorboard_follows_a_running_job(on_both_sides):
    def scenario(side):
        (side.folder / "runs").mkdir()
        serve = ["--logdir", "runs", "--host", "127.0.0.1", "--port", "0", "--reload_interval", "1"]
        board = Local(side.mesh, side.folder).start("tensorboard", *serve).until_printed("CTRL+C")
        url = re.search(r"http://127\.0\.0\.1:\d+/", board.stderr)[0]

        def watch(run):
            job = side.start("scalars.py", run, options=["--out", "runs"]).until_printed(PAUSED)
            until("TensorBoard shows 4 points", lambda: len(plot(url, run)) == 4, 120)
            job.resume()
            job.output()
            until("TensorBoard shows 50 points", lambda: len(plot(url, run)) == 50, 60)
            return str(plot(url, run))

        plots = [watch("first"), watch("second")]
        board.kill()
        return plots

    on_both_sides(scenario)


@pytest.mark.quick
def test_wandb_records_offline_runs_with_their_commit(on_both_sides):
    def scenario(side):
        for run in ("first", "second"):
            side.run("track.py", run, options=["--out", "wandb"])
        logs = sorted(side.folder.glob("wandb/offline-run-*/*.wandb"))
        return [Local(side.mesh, side.folder).run("read_wandb.py", log) for log in logs]

    (first, second), files = on_both_sides(scenario)
    for records in (first, second):
        assert re.search(r"commit [0-9a-f]{40} of https://git.example/ada/project.git", records)
        assert records.count("loss") == 5
    assert files["wandb/latest-run"] == ["link to offline-run-TIME-second"]


@pytest.mark.quick
def test_hydra_writes_a_folder_for_each_run(on_both_sides):
    def scenario(side):
        first = side.run("configured.py", "lr=1", options=["--out", "outputs"])
        # Hydra names its folder by the second, so two runs within one second would share it.
        ended = int(time.time())
        until("the next second has begun", lambda: time.time() > ended + 1, 60)
        return [first, side.run("configured.py", "lr=2", options=["--out", "outputs"])]

    _, files = on_both_sides(scenario)
    assert files["outputs/DATE/TIME/.hydra/overrides.yaml"] == ["- lr=1\n", "- lr=2\n"]


@pytest.mark.quick
def test_gitpython_describes_the_commit_and_the_changes(on_both_sides):
    def scenario(side):
        clean = side.run("provenance.py")
        (side.folder / "config.yaml").write_text("lr: 3\n")
        (side.folder / "notes.txt").write_text("new\n")
        return [clean, side.run("provenance.py")]

    (clean, changed), _ = on_both_sides(scenario)
    assert "dirty False" in clean
    assert "dirty True" in changed
    assert "+lr: 3" in changed
