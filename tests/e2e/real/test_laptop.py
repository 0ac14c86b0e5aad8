"""The README's training under plain `run`, while its laptop sleeps, dies or lets go of it."""

import contextlib
import signal

import pytest
from mesh import LAPTOP, Mesh, until
from sides import Local, Remote

# Stands still for a moment in the middle of the first checkpoint.
SAVES_SLOWLY = """
import time

import train

save = train.Trainer._save_optimizer_and_scheduler


def save_slowly(trainer, folder):
    if trainer.state.global_step == 4:
        print("saving", flush=True)
        time.sleep(15)
    save(trainer, folder)


train.Trainer._save_optimizer_and_scheduler = save_slowly
train.main()
"""
COMMAND = ["python", "slowly.py", "--steps", "8"]
WEIGHTS = "runs/checkpoint-8/model.safetensors"


@pytest.fixture
def mesh():
    with Mesh.temporary(parent=None) as mesh:
        mesh.add("alpha", "--gpus", "sim:1xA100-80G")
        mesh.add("laptop", *LAPTOP)
        yield mesh


def until_job(mesh, name, **fields):
    def has_them():
        jobs = mesh.json("alpha", "jobs", "--all")
        return any({"name": name, **fields}.items() <= job.items() for job in jobs)

    until(f"{name} has {fields}", has_them)


@contextlib.contextmanager
def closed_lid(mesh, run):
    processes = [mesh.daemon("laptop"), run.popen]
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    yield
    for process in processes:
        process.send_signal(signal.SIGCONT)


def close_the_lid_three_times(mesh, start):
    mesh.on("alpha", "submit", "-J", "other", "--no-upload", "sleep", "600").output()
    until_job(mesh, "other", state="running")
    run = start("lid")
    until_job(mesh, "lid", state="waiting", home="alpha")
    with closed_lid(mesh, run):
        mesh.on("alpha", "cancel", "other").output()
        until_job(mesh, "lid", state="running")
    with closed_lid(mesh, run.until_printed("preparing the environment")):
        mesh.on("alpha", "logs", "--follow", "lid").until_printed("starting at step").kill()
    with closed_lid(mesh, run.until_printed("saving")):
        until_job(mesh, "lid", state="succeeded")
    return run.output()


def empty_the_battery(mesh, start):
    run = start("battery").until_printed("saving")
    until_job(mesh, "battery", home="alpha")
    mesh.daemons["laptop"].kill()
    run.kill()
    until_job(mesh, "battery", state="succeeded")
    mesh.up("laptop", *LAPTOP)
    mesh.gpuvine("wait", "battery").output()
    return mesh.gpuvine("logs", "--stdout", "battery").output()


def detach(mesh, start):
    run = start("detached").until_printed("saving")
    mesh.gpuvine("detach", "detached").output()
    assert run.wait() == 75, run
    mesh.gpuvine("wait", "detached").output()
    return mesh.gpuvine("logs", "--stdout", "detached").output()


def test_the_weights_and_the_output_are_those_of_a_local_run(mesh, new_project):
    def project():
        folder = new_project(example=True)
        (folder / "slowly.py").write_text(SAVES_SLOWLY)
        return folder

    def losses(printed):
        return [line for line in printed.splitlines() if "train_runtime" not in line]

    folder = project()
    printed = Local(mesh, folder).run(*COMMAND)
    weights = (folder / WEIGHTS).read_bytes()

    def start(name):
        # `--auto` stands for the Enter.
        return Remote(mesh, project()).start(*COMMAND, options=["-J", name, "--auto"])

    for scenario in (close_the_lid_three_times, empty_the_battery, detach):
        assert losses(scenario(mesh, start)) == losses(printed), scenario
        assert (folder / WEIGHTS).read_bytes() == weights, scenario
