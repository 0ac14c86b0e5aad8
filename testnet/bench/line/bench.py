#!/usr/bin/env python3
"""Times transfers between a laptop and a server, in turn with `rsync -az` and ssh.

Needs root, iproute2, rsync and OpenSSH. Example: sudo testnet/bench/line/bench.py /usr/bin/gpuvine slow
"""

import argparse
import array
import contextlib
import json
import os
import random
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import disk

HERE = Path(__file__).resolve().parent
PARENT = os.environ.get("TMPDIR", "/var/tmp")
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}


def call(line, **options):
    return subprocess.check_output(
        shlex.split(line), stdin=subprocess.DEVNULL, text=True, **options
    )


class TwoHosts(contextlib.ExitStack):
    """Two namespaces on one line, with a daemon in each and sshd on the server."""

    def start(self, line, **options):
        process = self.enter_context(subprocess.Popen(shlex.split(line), **PIPES, **options))
        self.callback(process.terminate)
        return process

    def connect(self, line):
        self.root = Path(
            self.enter_context(tempfile.TemporaryDirectory(dir=PARENT, ignore_cleanup_errors=True))
        )
        self.root.chmod(0o755)
        for kind in ("CACHE", "CONFIG", "STATE"):
            os.environ[f"XDG_{kind}_HOME"] = str(self.root / kind.lower())
        names = [f"gpuvine-{os.getpid()}-{host}" for host in ("server", "laptop")]
        for name in names:
            call(f"ip netns add {name}")
            self.callback(call, f"ip netns delete {name}")
            call(f"ip -n {name} link set lo up")
        if line == "slow":
            self.start(
                f"{sys.executable} wire.py {' '.join(names)} 20 50", cwd=HERE
            ).stdout.readline()
        else:
            call(f"ip -n {names[0]} link add eth0 type veth peer name eth0 netns {names[1]}")
        for number, name in enumerate(names, 1):
            call(f"ip -n {name} address add 10.77.0.{number}/24 dev eth0")
            call(f"ip -n {name} link set eth0 up")
            if line == "gigabit":
                call(f"tc -n {name} qdisc add dev eth0 root tbf rate 1gbit burst 256k latency 5ms")
        self.addresses = ["10.77.0.1", "10.77.0.2"]
        if line == "loopback":
            names, self.addresses = [names[0]] * 2, ["127.0.0.1"] * 2
        self.server, self.laptop = (f"nsenter --net=/run/netns/{name}" for name in names)

    def start_daemons(self, program, transports):
        server = f"{self.server} {program} --dir {self.root}/server"
        self.gpuvine = f"{self.laptop} {program} --dir {self.root}/laptop"
        self.run = f"{self.gpuvine} run -q --node server"

        def up(gpuvine, number, options):
            ends = {"tcp": f"tcp/4760{number}", "quic": f"udp/4760{number}/quic-v1"}
            listen = " ".join(
                f"--listen /ip4/{self.addresses[number]}/{ends[it]}" for it in transports
            )
            daemon = self.start(
                f"{gpuvine} --json up --no-mdns {listen} {options}", stderr=subprocess.DEVNULL
            )
            assert daemon.stdout.readline(), "a daemon has not started"

        call(f"{server} init", stderr=subprocess.DEVNULL)
        up(server, 0, "--name server --gpus sim:2xA100-80G")
        ticket = call(f"{server} invite", stderr=subprocess.DEVNULL)
        up(self.gpuvine, 1, f"--name laptop --gpus none --always-on false --join {ticket}")
        call(f"{self.run} --no-upload -- true", cwd="/")

    def start_sshd(self):
        key = self.root / "key"
        call(f"ssh-keygen -q -t ed25519 -N '' -f {key}")
        Path("/run/sshd").mkdir(exist_ok=True)
        # Without another home, a slow `.bashrc` would count against ssh.
        options = (
            f"-o AuthorizedKeysFile={key}.pub -o StrictModes=no -o PidFile=none -o SetEnv=HOME=/"
        )
        self.start(f"{self.server} /usr/sbin/sshd -D -f /dev/null -h {key} {options}")
        self.ssh = (
            f"ssh -q -F none -i {key} -o StrictHostKeyChecking=no -o UserKnownHostsFile={key}.known"
        )
        self.rsync = f"{self.laptop} rsync -az -e '{self.ssh}'"
        call(f"{self.laptop} {self.ssh} -o ConnectionAttempts=10 {self.addresses[0]} true")

    def traffic(self):
        devices = json.loads(call(f"{self.laptop} ip -j -s link show eth0"))
        return sum(devices[0]["stats64"][way]["bytes"] for way in ("rx", "tx"))

    def time(self, line, folder):
        """Seconds, and megabytes on the line and to the disk."""
        written = disk.written(self.root)
        before, began = self.traffic(), time.monotonic()
        call(line, cwd=folder)
        return (
            time.monotonic() - began,
            (self.traffic() - before) / 1e6,
            (disk.written(self.root) - written) / 1e6,
        )

    def echo(self, cat, upload, folder):
        """The median seconds until a key is back during an upload."""
        cat, times = self.start(cat, cwd="/"), []

        def press():
            began = time.monotonic()
            cat.stdin.write(b"\n")
            assert cat.stdout.read(1) == b"\n"
            return time.monotonic() - began

        press()
        written = disk.written(self.root)
        before, upload = self.traffic(), self.start(upload, cwd=folder)
        while upload.poll() is None:
            times.append(press())
            time.sleep(times[-1])
        cat.communicate()
        assert upload.returncode == 0
        # By time, because the quick keys before and after the transfer are more.
        weighted = random.choices(times, times, k=1001)
        return (
            statistics.median(weighted),
            (self.traffic() - before) / 1e6,
            (disk.written(self.root) - written) / 1e6,
        )


def create(folder, scale):
    """Files that no earlier round has sent."""
    shutil.copytree(HERE.parents[2] / "src", folder / "tree")
    for file in (folder / "tree").rglob("*.rs"):
        file.write_text(f"{file.read_text()}// {folder.name}\n")
    words = (HERE.parents[2] / "docs/slurm.md").read_text().split()
    phrases = [" ".join(words[at : at + 4]) for at in range(len(words))]
    texts = (" ".join(random.choices(phrases, k=5)) for _ in range(100_000))
    rows = ({"id": number, "score": random.random(), "text": it} for number, it in enumerate(texts))
    weights = array.array("f", (random.gauss(0, 0.02) for _ in range(4_000_000))).tobytes()
    contents = {
        "text": "\n".join(map(json.dumps, rows)).encode(),
        "weights": weights,
        "noise": os.urandom(12_000_000),
    }
    for name, content in contents.items():
        (folder / name).mkdir()
        (folder / name / "file").write_bytes(content * scale)


def measure(lab, folder):
    """Yields each work with the figures of gpuvine and of the baseline."""
    there, bare = f"{lab.addresses[0]}:{folder}", f"{lab.run} --no-upload"
    for work in ("a source tree", "one edited file"):
        with open(folder / "tree/lib.rs", "a") as file:
            file.write("// edited\n")
        lines = [f"{lab.run} -- true", f"{lab.rsync} ./ {there}/tree.copy"]
        yield work, [lab.time(line, folder / "tree") for line in lines]
    lines = [f"{bare} --data text -- true", f"{lab.rsync} text/ {there}/text.copy"]
    yield "text data", [lab.time(line, folder) for line in lines]
    save = f"cp {folder}/weights/file"
    by_hand = f"--rsync-path '{save} {folder}/saved; rsync' {there}/saved copy"
    lines = [f"{bare} --out result -- {save} result", f"{lab.rsync} {by_hand}"]
    yield "a checkpoint", [lab.time(line, folder) for line in lines]
    assert (folder / "result").read_bytes() == (folder / "copy").read_bytes()
    cats = [f"{bare} -- cat", f"{lab.laptop} {lab.ssh} {lab.addresses[0]} cat"]
    lines = [f"{bare} --data noise -- true", f"{lab.rsync} noise/ {there}/noise.copy"]
    yield (
        "an echo during an upload",
        [lab.echo(*both, folder) for both in zip(cats, lines, strict=True)],
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("line", choices=["slow", "gigabit", "loopback"])
    parser.add_argument("--only", choices=["tcp", "quic"])
    parser.add_argument("--rounds", type=int, default=3)
    options, figures = parser.parse_args(), {}
    with TwoHosts() as lab:
        lab.connect(options.line)
        lab.start_daemons(options.program, [options.only] if options.only else ["tcp", "quic"])
        lab.start_sshd()
        for number in range(options.rounds):
            print(f"round {number + 1} of {options.rounds}", file=sys.stderr)
            create(lab.root / str(number), 1 if options.line == "slow" else 10)
            for work, (own, theirs) in measure(lab, lab.root / str(number)):
                figures.setdefault(work, []).append(own + theirs)
    print("| work | gpuvine | rsync, ssh | ratio |\n| --- | --- | --- | --- |")
    for work, rounds in figures.items():
        medians = [statistics.median(values) for values in zip(*rounds, strict=True)]
        own, theirs = medians[:3], medians[3:]
        cell = "{:.3f} s, {:.2f} MB sent, {:.0f} MB written".format
        print(f"| {work} | {cell(*own)} | {cell(*theirs)} | {own[0] / theirs[0]:.2f} |")


if __name__ == "__main__":
    main()
