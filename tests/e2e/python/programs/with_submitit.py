"""Uses only submitit's own interface. The argument names a scenario."""

import multiprocessing
import os
import pickle
import signal
import sys
import time
from pathlib import Path

import submitit
from submitit.core.utils import FailedJobError, UncompletedJobError


def new_executor(**parameters):
    executor = submitit.AutoExecutor("logs/%j", cluster="gpuvine", gpuvine_max_num_timeout=2)
    executor.update_parameters(slurm_partition="ignored", **parameters)
    return executor


def divide(a, b):
    print("dividing", a)
    return a // b, submitit.JobEnvironment().job_id, os.environ["GPUVINE_GPU_COUNT"]


def place():
    env = submitit.JobEnvironment()
    return env.global_rank, env.local_rank, env.node, env.num_tasks, sorted(env.hostnames)


class Training(submitit.helpers.Checkpointable):
    """Is interrupted in each of its first `interruptions` attempts."""

    def __init__(self):
        self.attempts = 0

    def __call__(self, interruptions, by_itself=True):
        self.attempts += 1
        if self.attempts <= interruptions:
            if by_itself:
                os.kill(os.getpid(), signal.SIGUSR2)
            time.sleep(600)
        return 10 // interruptions, self.attempts


class Resuming:
    """Has only submitit's other name for `checkpoint`."""

    def __call__(self, state):
        if state == "new":
            os.kill(os.getpid(), signal.SIGUSR2)
            time.sleep(600)
        return state

    def __submitit_checkpoint__(self, state):
        return submitit.helpers.DelayedSubmission(self, f"{state}, then resumed")


class Evaluation:
    checkpoint = "last.pt"

    def __call__(self, number):
        return number


def export(**options):
    """Returns the variables before and after."""
    before = dict(os.environ)
    submitit.helpers.TorchDistributedEnvironment().export(**options)
    return before, dict(os.environ)


def export_in_child():
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.apply(export)


def own_gpus():
    def visible(executor, function=export, **options):
        results = executor.submit(function, **options).results()
        return [after["CUDA_VISIBLE_DEVICES"] for _, after in results]

    other = new_executor(gpus_per_node=2).submit(time.sleep, 600)
    while other.state == "PENDING":
        time.sleep(0.05)
    executor = new_executor(gpus_per_node=2)
    assert visible(executor, set_cuda_visible_devices=False) == ["2,3"]
    assert visible(executor) == visible(executor, export_in_child) == ["2"]
    assert visible(new_executor(gpus_per_node=2, tasks_per_node=3)) == ["2", "3", "2"]
    assert visible(new_executor()) == ["-1"]


def other_checkpoint_name():
    assert new_executor(timeout_min=60).submit(Resuming(), "new").result() == "new, then resumed"


def preempted():
    class Waiting(Resuming):
        def __call__(self, state):
            if os.environ["GPUVINE_ATTEMPT"] == "1":
                print("started")
                time.sleep(600)
            return state

    job = new_executor(gpuvine_options={"preemptible": True}).submit(Waiting(), "new")
    while not job.stdout():
        time.sleep(0.1)
    print(job.job_id, "has started", flush=True)
    assert job.result() == "new, then resumed"


def checkpoint_that_is_no_method():
    jobs = new_executor().map_array(Evaluation(), [4, 5])
    assert [(job.job_id[-2:], job.result()) for job in jobs] == [("_0", 4), ("_1", 5)]


def zeros():
    assert new_executor(mem_gb=0, timeout_min=0, cpus_per_task=0).submit(abs, -1).result() == 1


def array():
    executor = new_executor(timeout_min=5, gpus_per_node=2, mem_gb=0.5, cpus_per_task=1)
    good, bad = executor.map_array(divide, [6, 1], [2, 0])
    assert good.job_id.endswith("_0") and good.result() == (3, good.job_id, "2")
    assert good.stdout() == good.paths.stdout.read_text() == "dividing 6\n"
    assert good.submission().args == (6, 2)
    assert isinstance(bad.exception(), FailedJobError) and "in divide" in str(bad.exception())
    assert (good.state, bad.state) == ("COMPLETED", "FAILED")
    with executor.batch():
        jobs = [executor.submit(pow, n, 2) for n in range(3)]
    assert sorted(
        it.result() for it in submitit.helpers.as_completed(jobs, poll_frequency=0.1)
    ) == [0, 1, 4]
    cancelled = new_executor(gpuvine_options={"hold": True}).submit(abs, 1)
    assert cancelled.state == "PENDING" and cancelled.stdout() is None
    cancelled.cancel()
    assert type(cancelled.exception()) is UncompletedJobError and cancelled.state == "CANCELLED"


def requeue():
    jobs = new_executor(timeout_min=1).map_array(Training(), [2, 3, 0])
    limit = {"time": "63s", "signal": "B:USR2@60"}
    jobs.append(new_executor(gpuvine_options=limit).submit(Training(), 1, by_itself=False))
    Path("jobs.pickle").write_bytes(pickle.dumps(jobs))


def collect():
    twice, too_often, failing, timed = pickle.loads(Path("jobs.pickle").read_bytes())
    assert twice.result() == (5, 3)
    assert "timed-out too many times" in str(too_often.exception())
    assert "ZeroDivisionError" in str(failing.exception())
    assert timed.result() == (10, 2)
    print(failing.job_id)


def tasks():
    executor = new_executor(nodes=2, tasks_per_node=2, timeout_min=5)
    names = ["alpha", "beta"]
    assert executor.submit(place).results() == [(n, n % 2, n // 2, 4, names) for n in range(4)]
    for rank, (before, after) in enumerate(executor.submit(export).results()):
        assert after == before and (after["RANK"], after["WORLD_SIZE"]) == (str(rank), "4")
    assert new_executor(nodes=2, tasks_per_node=0).submit(abs, -1).results() == [1, 1]
    executor.update_parameters(gpuvine_options={"time": "64s", "signal": "B:USR2@60"})
    assert executor.submit(Training(), 1, by_itself=False).results() == [(10, 2)] * 4


def others():
    assert submitit.AutoExecutor.which() != "gpuvine"
    executor = submitit.AutoExecutor("logs", cluster="local")
    assert executor._deprecated_args["time"] == "slurm_time"


globals()[sys.argv[1]]()
