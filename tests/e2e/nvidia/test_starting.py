"""A daemon starts while the driver is slow or broken."""

import contextlib
import subprocess

from machine import REPORT
from mesh import until
from server import PATIENCE, seen_by_all

# The seconds that the driver of a large server needs without persistence mode.
SLOW_START = 20


def test_gpus_are_broken_while_cuda_does_not_start(new_server, machine):
    server = new_server

    def all_name_the_error():
        return all("cuInit returns 999" in (gpu["why"] or "") for gpu in server.gpus())

    with machine.fault("broken-uvm"):
        server.start_daemon()
        server.until_gpus_are(["broken"] * 4)
        until("the probe has failed", all_name_the_error, PATIENCE)
        assert server.nvidia_smi("-L").count("UUID") == 4

    server.until_gpus_are(["free"] * 4)
    job = server.run(4, "/usr/bin/python3", REPORT)
    assert server.report_of(job) == seen_by_all(server.uuids())


def test_a_job_waits_for_a_driver_that_starts_slowly(new_server, machine):
    server = new_server
    with machine.starting_gpus():
        server.start_daemon()
        job = server.run(4, "/usr/bin/python3", REPORT)

        # This time is the imitated fault. The wait ends early if the job is rejected.
        with contextlib.suppress(subprocess.TimeoutExpired):
            job.popen.wait(SLOW_START)
        assert job.popen.poll() is None, job

    assert server.report_of(job) == seen_by_all(server.uuids())
    assert job.wait() == 0, job
