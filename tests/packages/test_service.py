"""The package and its service, as an admin meets them."""

import json
import os
import re
import shutil
from pathlib import Path

import pytest
from machines import PYTHON

DAEMON = "systemctl show --value --property MainPID gpuvine"
INSTALL = "sudo dpkg --install /opt/gpuvine.deb 2>&1"


@pytest.fixture
def server(new_machine):
    server = new_machine("server")
    server.install()
    return server


def test_the_advice_of_the_service_works(server):
    # The group counts only from the next login.
    advice = r"sudo gpuvine start --new | sed -n 's/.*run `\(.*\)`/\1/p'"
    assert server.run(f"$({advice})").startswith("gpuvine1")
    server.run("sudo systemctl stop gpuvine")
    assert "service of this machine is stopped" in server.said("gpuvine jobs")
    assert "--new" not in server.said("gpuvine start")


def test_wrong_settings_do_not_stop_the_daemon_at_an_upgrade(server):
    server.run("sudo gpuvine start --new")
    before = server.run(DAEMON)
    server.append("/var/lib/gpuvine/config.toml", "gpu = 1\n")
    assert "unknown key `gpu`" in server.run(INSTALL)
    assert server.run(DAEMON) == before
    server.write("/var/lib/gpuvine/config.toml", "")
    assert "warning" not in server.run(INSTALL)
    assert server.run(DAEMON) not in (before, "0\n")


def test_the_package_says_how_it_takes_over_from_a_wheel(new_machine):
    server = new_machine("server")
    server.run("dpkg-deb --extract /opt/gpuvine.deb wheel; sudo wheel/usr/bin/gpuvine start --new")
    server.run(re.search("to change that: (.*)", server.run(INSTALL))[1])
    assert server.run(f"sudo readlink /proc/$({DAEMON})/exe") == "/usr/bin/gpuvine\n"


def test_only_apparmor_4_gets_the_profile(server):
    assert not server.path("/etc/apparmor.d/gpuvine").is_symlink()
    server.write("/etc/apparmor.d/abi/4.0", "")
    assert "userns," in server.run(f"{INSTALL}; cat /etc/apparmor.d/gpuvine")
    server.run("sudo dpkg --remove gpuvine; test ! -L /etc/apparmor.d/gpuvine")


def test_the_journal_has_priorities_and_nft_gets_another_try(server):
    server.run("sudo gpuvine start --new")
    warnings = server.run("sudo journalctl -u gpuvine -p warning -o cat")
    assert "nft is missing" in warnings
    assert not re.search(r"INFO|\d\d:\d\d", warnings), warnings
    slow_once = '#!/bin/sh\nmkdir /run/slow 2>&- && exec sleep 99\nexec /usr/sbin/nft "$@"\n'
    server.run("sudo apt-get install --yes --no-install-recommends nftables")
    server.write("/usr/local/sbin/nft", slow_once, 0o755)
    assert "gpuvine_" in server.run(
        "sudo systemctl restart gpuvine; sudo /usr/sbin/nft list tables"
    )


def test_a_task_may_open_as_many_files_as_its_user(server):
    server.run("sudo gpuvine start --new")
    for limit, expected in [(4096, "4096\n"), (256, "1024\n")]:
        assert server.run(f"ulimit -n {limit}; gpuvine run -G0 sh -c 'ulimit -n'") == expected


def test_doctor_reads_the_version_of_debians_gcc(server):
    gcc = "#!/bin/sh\necho 'gcc (Debian 12.2.0-14+deb12u1) 12.2.0'\n"
    server.write("/usr/local/bin/gcc", gcc, 0o755)
    assert re.search(r"ok +gcc +12\.2\.0\n", server.said("gpuvine doctor"))


@pytest.mark.parametrize("names", [("", ""), ("--name a", "--name b")], ids=["domain", "renamed"])
def test_torchrun_meets_although_the_host_names_mean_loopback(new_machine, names):
    first, second = new_machine("gpu1.lab.test"), new_machine("gpu2.lab.test")
    first.install()
    second.install()
    first.run(f"sudo gpuvine start --new --user ada --gpus sim:1xA100-80G {names[0]}")
    second.join(first, f"--gpus sim:1xA100-80G {names[1]}")
    train = "import torch.distributed as d; d.init_process_group('gloo'); d.barrier(); print('met')"
    first.run("mkdir project; cat >project/train.py", typed=train)
    torchrun = (
        f"{PYTHON} -m torch.distributed.run --rdzv-backend c10d "
        "--rdzv-endpoint $MASTER_ADDR:$MASTER_PORT train.py"
    )
    assert first.run(f"cd project; gpuvine run -N2 -t5m -- sh -c '{torchrun}'").count("met\n") == 2


def test_a_task_is_ended_before_its_gpu_takes_the_last_memory_of_the_machine(server):
    def play(available_gib, *processes):
        not_supported = {"nvmlDeviceGetMemoryInfo": 3}
        gpu = {"name": "NVIDIA GB10", "errors": not_supported, "processes": processes}
        server.write("/opt/new.json", json.dumps({"gpus": [gpu]}))
        server.path("/opt/new.json").rename(server.path("/opt/nvml.json"))
        memory = f"MemTotal: {128 << 20} kB\nMemAvailable: {available_gib << 20} kB\n"
        server.path("/opt/meminfo").write_text(memory)

    play(100)
    builds = Path(os.environ["GPUVINE_BIN"]).parent.glob("build/fake-nvml/*/out/libfake_nvml.so")
    fake = max(builds, key=os.path.getmtime)
    shutil.copy(fake, server.path("/opt"))
    server.path("/opt/libcuda.so.1").symlink_to(fake.name)
    server.run("sudo mount --bind /opt/meminfo /proc/meminfo; sudo gpuvine init")
    server.write("/var/lib/gpuvine/config.toml", 'nvml_library = "/opt/libfake_nvml.so"\n')
    server.run("sudo gpuvine start")
    server.run("gpuvine submit -J large sleep 777")
    server.until("/opt/busybox pidof sleep")
    assert "shares its memory" in server.said("gpuvine serve --name chat --hold -- true {port}")
    assert server.attempt("gpuvine submit -J small -G0 --mem 1G true").returncode == 0
    assert server.job("small")["state"] == "waiting"
    play(1, {"pid": int(server.run("/opt/busybox pidof sleep")), "mib": 120 << 10})
    server.until("gpuvine why large | grep 'shares with its GPU'")
