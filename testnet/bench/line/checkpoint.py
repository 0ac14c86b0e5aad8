#!/usr/bin/env python3
"""Times a job that resumes while its laptop, on 20 Mbit/s, has not downloaded the checkpoint.

Needs what bench.py needs, and four times the checkpoint's size on the disk.
Example: sudo testnet/bench/line/checkpoint.py /usr/bin/gpuvine --gigabytes 0.8
"""

import argparse
import json
import os
import shlex
import subprocess
import time
from pathlib import Path

from bench import TwoHosts, call

# The metrics go on for a minute after the save, so they compete with its download.
TRAIN = """mkdir -p runs/step-1
head -c $1 /dev/urandom >runs/step-1/model.pt
for _ in $(seq 60); do date +%s.%N >>runs/metrics.csv; sleep 1; done
"""


def add_server(hosts, program):
    ticket = call(f"{program} --dir {hosts.root}/server invite", stderr=subprocess.DEVNULL)
    up = f"{hosts.server} {program} --dir {hosts.root}/other --json up --no-mdns --name other"
    options = f"--listen /ip4/{hosts.addresses[0]}/tcp/0 --gpus sim:2xA100-80G --join {ticket}"
    assert hosts.start(f"{up} {options}", stderr=subprocess.DEVNULL).stdout.readline()
    call(f"{hosts.gpuvine} run -q --node other --no-upload true", cwd="/")


def sent_bytes(hosts):
    return json.loads(call(f"{hosts.laptop} ip -j -s link show eth0"))[0]["stats64"]["tx"]["bytes"]


def oldest_metrics(hosts, project):
    """Waits for the end of the job. Returns how many seconds a line has taken at most."""
    metrics = project / "runs/metrics.csv"
    delays = {}
    while len(delays) < 60:
        for line in metrics.read_text().split() if metrics.exists() else []:
            delays.setdefault(line, time.time() - float(line))
        time.sleep(0.2)
    while json.loads(call(f"{hosts.gpuvine} --json jobs --all"))[-1]["state"] == "running":
        time.sleep(0.2)
    return max(delays.values())


def resume(hosts, project, node, size):
    """Returns the seconds until the command runs, and the megabytes that the laptop has sent."""
    script = shlex.quote(f"date +%s.%N; test $(stat -c %s runs/step-1/model.pt) = {size}")
    os.sync()
    before = sent_bytes(hosts)
    began = time.time()
    started = call(f"{hosts.gpuvine} run -q --node {node} --out runs sh -c {script}", cwd=project)
    return float(started) - began, (sent_bytes(hosts) - before) / 1e6


def copy(line, target):
    os.sync()
    began = time.monotonic()
    call(f"{line}{target}")
    seconds = time.monotonic() - began
    target.unlink()
    return seconds


def peak_mib(hosts):
    """The highest resident memory of the daemons, and of the download that is under way."""
    pids = call(f"pgrep -f -- '--dir.{hosts.root}'").split()
    statuses = [Path(f"/proc/{pid}/status").read_text() for pid in pids]
    return max(int(status.split("VmHWM:")[1].split()[0]) for status in statuses) / 1024


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--gigabytes", type=float, default=8)
    args = parser.parse_args()
    size = int(args.gigabytes * 1e9)

    with TwoHosts() as hosts:
        hosts.connect("slow")
        hosts.start_daemons(args.program, ["tcp", "quic"])
        hosts.start_sshd()
        add_server(hosts, args.program)
        project = hosts.root / "project"
        project.mkdir()
        (project / "train.sh").write_text(TRAIN)

        call(f"{hosts.run} --detach --out runs sh train.sh {size}", cwd=project)
        print(f"a line of metrics.csv: at most {oldest_metrics(hosts, project):.0f} s")

        [model] = hosts.root.glob("server/tasks/*/work/project/runs/step-1/model.pt")
        rsync = f"{hosts.server} rsync -a -e '{hosts.ssh}' {model} {hosts.addresses[0]}:"
        for node, name, line in [("server", "cp", f"cp {model} "), ("other", "rsync", rsync)]:
            by_hand = copy(line, hosts.root / "copy")
            seconds, sent = resume(hosts, project, node, size)
            print(f"start on {node}: {seconds:.1f} s, {sent:.1f} MB sent; {name}: {by_hand:.1f} s")

        assert not (project / "runs/step-1/model.pt").exists(), "the download has finished"
        print(f"largest process: {peak_mib(hosts):.0f} MiB")


if __name__ == "__main__":
    main()
