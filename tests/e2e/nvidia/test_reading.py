"""gpuvine shows the same GPUs and processes as nvidia-smi."""

import re

from machine import REPORT
from server import seen_by_all

MIB = 1 << 20


def test_the_gpus_are_shown_as_nvidia_smi_shows_them(server, machine):
    fields = "index,uuid,name,memory.total,compute_cap,driver_version"
    table = server.nvidia_smi(f"--query-gpu={fields}", "--format=csv,noheader")
    overview = server.nvidia_smi()
    cuda_version = re.search(r"CUDA Version: (\d+\.\d+)", overview)[1]
    addresses = re.findall(r"\w{8}:\w\w:\w\w\.\w", overview)

    gpus = server.gpus_with_details()
    shown = [
        [
            str(gpu["index"]),
            gpu["uuid"],
            gpu["model"],
            f"{gpu['memory_bytes'] // MIB} MiB",
            gpu["details"]["compute_capability"],
            gpu["details"]["driver_version"],
        ]
        for gpu in gpus
    ]
    assert shown == [line.split(", ") for line in table.splitlines()]
    assert {gpu["details"]["cuda_version"] for gpu in gpus} == {cuda_version}
    assert [gpu["details"]["pci_address"] for gpu in gpus] == addresses

    # Both could be wrong in the same way if the stand-in did not answer.
    assert shown[0][2:] == ["NVIDIA A100 80GB PCIe", "81920 MiB", "8.0", machine.driver.version]
    assert len({gpu["uuid"] for gpu in gpus}) == 4


def test_no_job_gets_a_gpu_while_another_program_holds_its_memory(server, machine):
    uuids = server.uuids()
    foreign = server.start(["cat"])
    machine.allocate(0, foreign.popen.pid, 20480 * MIB)
    listed = server.nvidia_smi("--query-compute-apps=pid,used_memory", "--format=csv,noheader")
    assert listed == f"{foreign.popen.pid}, 20480 MiB\n"

    busy = server.until_gpus_are(["busy", "free", "free", "free"])[0]
    processes = [(it["pid"], it["program"], it["memory_bytes"]) for it in busy["processes"]]
    assert processes == [(foreign.popen.pid, "cat", 20480 * MIB)]

    three = server.start_report(3)
    assert server.report_of(three) == seen_by_all(uuids[1:])
    waiting = server.run(1, "/usr/bin/python3", REPORT).until_printed("is waiting")

    foreign.kill()
    assert server.report_of(waiting) == seen_by_all(uuids[:1])

    three.resume()
    assert (three.wait(), waiting.wait()) == (0, 0)
    server.until_gpus_are(["free"] * 4)
