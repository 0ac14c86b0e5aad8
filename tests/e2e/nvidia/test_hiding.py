"""NVIDIA's libraries show a job only its own GPUs, and number them from 0."""

import pytest
from server import seen_by_all


@pytest.mark.parametrize("before", ["", "unset CUDA_VISIBLE_DEVICES"], ids=["set", "unset"])
def test_jobs_that_run_at_once_see_exactly_their_own_gpus(server, before):
    jobs = {
        name: server.start_report(count, name, before)
        for name, count in [("first", 1), ("pair", 2), ("last", 1)]
    }
    reports = {name: server.report_of(job) for name, job in jobs.items()}

    gpus = server.until_gpus_are(["leased"] * 4)
    leased = {name: [gpu["uuid"] for gpu in gpus if gpu["job_name"] == name] for name in jobs}
    assert [len(uuids) for uuids in leased.values()] == [1, 2, 1]
    assert reports == {name: seen_by_all(uuids) for name, uuids in leased.items()}

    for job in jobs.values():
        job.resume()
        assert job.wait() == 0, job


def test_a_job_without_gpus_cannot_start_cuda(server):
    script = "import ctypes; print(ctypes.CDLL('libcuda.so.1').cuInit(0))"
    job = server.run(0, "env", "-u", "CUDA_VISIBLE_DEVICES", "/usr/bin/python3", "-c", script)

    no_device = 100
    assert int(job.output()) == no_device
