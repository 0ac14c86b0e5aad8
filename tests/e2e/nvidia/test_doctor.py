"""What `gpuvine doctor --gpus` says about a working driver and a broken one."""

import json
import re


def run_doctor(server):
    """Returns the exit code, and the findings of each check."""
    doctor = server.gpuvine("--json", "doctor", "--gpus")
    code = doctor.wait()
    print(doctor.stdout, doctor.stderr)

    checks = {}
    for finding in json.loads(doctor.stdout):
        checks.setdefault(finding["check"], []).append(finding)
    return code, checks


def states(findings):
    return {finding["state"] for finding in findings}


def test_a_working_driver_passes(server, machine):
    machine.imitate_contexts()

    code, checks = run_doctor(server)

    assert code == 0
    for name in ("driver", "CUDA", "hidden GPUs", "jobs", "NCCL", "driver version"):
        assert states(checks[name]) == {"ok"}, name
    assert f"driver {machine.driver.version}" in checks["driver"][0]["found"]

    tried = [re.match(r"GPU ([\d,]+):", it["found"])[1] for it in checks["jobs"]]
    assert sorted(tried[:4]) == ["0", "1", "2", "3"]
    assert [len(indices.split(",")) for indices in tried[4:]] == [2, 4]


def test_a_failure_of_cuda_is_reported_although_nvml_works(server, machine):
    with machine.fault("broken-uvm"):
        code, checks = run_doctor(server)

    assert code == 1
    assert states(checks["driver"]) == {"ok"}
    [cuda] = checks["CUDA"]
    assert cuda["state"] == "problem"
    assert "cuInit returns 999" in cuda["found"]
    assert any("rmmod nvidia_uvm" in command for command in cuda["fix"])


def test_libraries_that_are_newer_than_the_kernel_driver_are_reported(server, machine):
    with machine.fault("outdated"):
        code, checks = run_doctor(server)

    assert code == 1
    [driver] = checks["driver"]
    assert driver["state"] == "problem"
    assert "the NVIDIA driver was updated" in driver["found"]
    assert any("reboot" in command for command in driver["fix"])
