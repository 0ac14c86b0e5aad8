"""Lightning with DataLoader workers, and torchrun."""

import pytest
from mesh import PAUSED

OUT = ["--out", "runs"]
TORCHRUN = ["torchrun", "--nproc-per-node", "2", "ddp.py"]
TWO_GPUS = ["--gpus", "2", *OUT]


@pytest.mark.quick
def test_lightning_resumes_in_the_next_version(on_both_sides):
    def scenario(side):
        return [side.run("autoencoder.py", "--epochs", count, options=OUT) for count in "24"]

    (_, second), files = on_both_sides(scenario)
    assert "resuming from runs/lightning_logs/version_0/checkpoints/epoch=1-step=8.ckpt" in second
    assert "runs/lightning_logs/version_0/checkpoints/epoch=1-step=8.ckpt" in files
    assert "runs/lightning_logs/version_1/checkpoints/epoch=3-step=16.ckpt" in files


def test_lightning_saves_when_it_is_cancelled_and_resumes(on_both_sides):
    def scenario(side):
        command = ["autoencoder.py", "--epochs", "4", "--pause"]
        side.cancel(side.start(*command, options=OUT).until_printed(PAUSED))
        return [side.run(*command, options=OUT)]

    (printed,), _ = on_both_sides(scenario)
    assert "resuming from runs/on_exception.ckpt" in printed


def test_lightning_resumes_on_another_node_when_its_own_is_killed(on_both_sides):
    checkpoint = "runs/lightning_logs/version_0/checkpoints/epoch=1-step=8.ckpt"

    def scenario(side):
        command = ["autoencoder.py", "--epochs", "4", "--pause"]
        return [side.run_with_crash(*command, options=OUT, checkpoint=[checkpoint])]

    (printed,), _ = on_both_sides(scenario)
    assert f"resuming from {checkpoint}" in printed


def test_torchrun_resumes_on_its_second_run(on_both_sides):
    def scenario(side):
        return [side.run(*TORCHRUN, "--epochs", count, options=TWO_GPUS) for count in "24"]

    (_, second), _ = on_both_sides(scenario)
    assert second.startswith("starting at epoch 2\n")


@pytest.mark.quick
def test_a_cancelled_torchrun_resumes(on_both_sides):
    def scenario(side):
        side.cancel(side.start(*TORCHRUN, "--pause", options=TWO_GPUS).until_printed(PAUSED))
        return [side.run(*TORCHRUN, options=TWO_GPUS)]

    (printed,), _ = on_both_sides(scenario)
    assert printed.startswith("starting at epoch 2\n")


@pytest.mark.quick
def test_torchrun_resumes_on_another_node_when_its_own_is_killed(on_both_sides):
    def scenario(side):
        checkpoint = ["runs/snapshot.pt"]
        return [side.run_with_crash(*TORCHRUN, "--pause", options=TWO_GPUS, checkpoint=checkpoint)]

    (printed,), _ = on_both_sides(scenario)
    assert printed.startswith("starting at epoch 2\n")


def test_two_torchruns_share_a_node(on_both_sides):
    def scenario(side):
        both = [
            side.start(*TORCHRUN, "--pause", "--snapshot", path, options=TWO_GPUS)
            for path in ("runs/a.pt", "runs/b.pt")
        ]
        for process in both:
            process.until_printed(PAUSED)
        for process in both:
            process.resume()
        return [process.output() for process in both]

    _, files = on_both_sides(scenario)
    assert {"runs/a.pt", "runs/b.pt"} <= set(files)
