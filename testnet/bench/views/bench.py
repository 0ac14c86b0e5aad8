"""Measures `top` and the page over a large mesh, and daemons that nobody watches."""

import argparse
import base64
import contextlib
import fcntl
import http.client
import json
import os
import pty
import socket
import statistics
import struct
import subprocess
import sys
import termios
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
from mesh import until
from web_mesh import WebMesh, open_browser

HOMES = 10
ROUNDS = 7
SUBMISSION_MICROS = 100_000


def say(text):
    print(f"{time.strftime('%T')} {text}", file=sys.stderr, flush=True)


def ask(lab, node, path, body=None):
    connection = http.client.HTTPConnection("gpuvine")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(str(lab.root / node / "gpuvine.sock"))
    method, headers = "GET" if body is None else "POST", {"Content-Type": "application/json"}
    connection.request(method, path, body and json.dumps(body), headers)
    answer = json.load(connection.getresponse())
    connection.close()
    return answer


def submit(lab, home, name, **fields):
    args = [base64.b64encode(word).decode() for word in (b"sleep", b"86400")]
    job = {"name": name, "gpus": 8, "args": args, "env": [], "stdin": False, "detached": True}
    job |= {"time_limit": {"secs": 86400}, "key": int.from_bytes(os.urandom(6), "big"), **fields}
    return until(f"{name} is accepted", lambda: ask(lab, home, "/v1/jobs", job).get("id"))


def cpu_percent(processes, seconds, meanwhile=lambda: time.sleep(1)):
    before, start = [sum(it.cpu_times()[:2]) for it in processes], time.monotonic()
    while time.monotonic() - start < seconds:
        meanwhile()
    seconds = time.monotonic() - start
    return [(sum(it.cpu_times()[:2]) - then) / seconds * 100 for it, then in zip(processes, before)]


def calm(most):
    """All daemons share the processors, so each step waits until the gossip of the last is over."""
    until("the processors are less busy", lambda: psutil.cpu_percent(0.3) < most)


class Top:
    """`gpuvine top` in a terminal of 200 by 50 characters."""

    def __init__(self, lab, node):
        self.end, other = pty.openpty()
        fcntl.ioctl(other, termios.TIOCSWINSZ, struct.pack("4H", 50, 200, 0, 0))
        self.printed = b""
        command = [lab.program, "--dir", lab.root / node, "top"]
        env = {"TERM": "xterm-256color", "LANG": "C.UTF-8"}
        self.process = subprocess.Popen(
            ["setsid", "--ctty", *command], stdin=other, stdout=other, stderr=other, env=env
        )
        os.close(other)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        try:
            while True:
                self.printed = self.printed[-100_000:] + os.read(self.end, 1 << 16)
        except OSError:
            os.close(self.end)

    def shows(self, text):
        deadline = time.monotonic() + 60
        while text.encode() not in self.printed:
            assert time.monotonic() < deadline, f"no {text} in {self.printed[-2000:]}"
            time.sleep(0.005)

    def close(self):
        self.process.terminate()
        self.process.wait()


def report(what, millis):
    print(
        f"{what}: median {statistics.median(millis):.0f} ms, most {max(millis):.0f} ms", flush=True
    )


def timed(work, *arguments):
    start = time.monotonic()
    work(*arguments)
    return (time.monotonic() - start) * 1000


class Real:
    """A daemon for each node. The viewer is on n001."""

    def __init__(self, lab, nodes, gpus, jobs):
        fill(lab, nodes, gpus, jobs)
        self.lab = lab
        self.daemons = {"its daemon": lab.daemon("n001"), "another one": lab.daemon("n005")}

    def link(self):
        return self.lab.web("n001")

    @contextlib.contextmanager
    def job(self, name):
        job = submit(self.lab, "n002", name, gpus=0, node="n002")
        yield
        self.lab.on("n002", "cancel", job).output()

    def change(self):
        submit(self.lab, "n002", "held", held=True)


class Simulated:
    """`testnet watch`, with eight GPUs on each node. Its socket is where that of n001 would be."""

    def __init__(self, lab, nodes, _gpus, jobs):
        (lab.root / "n001").mkdir()
        watch = [Path(lab.program).with_name("testnet"), "watch", f"--nodes={nodes}"]
        watch += [f"--jobs={jobs}", "--socket", lab.root / "n001/gpuvine.sock"]
        self.lab, self.watch = lab, lab.start(watch).until_printed("#key=")
        self.daemons = {"the simulation": psutil.Process(self.watch.popen.pid)}
        say("the simulation submits its jobs")
        while ask(lab, "n001", "/watch/frame")["simulated"] < (20 + jobs / 1000) * 1e6:
            time.sleep(1)
        # At full speed, the work of all nodes fills the one thread that also answers the views.
        ask(lab, "n001", "/watch/clock", {"speed": 0.05})

    def link(self):
        return self.watch.stdout.strip()

    @contextlib.contextmanager
    def job(self, name):
        self.change(name)
        # A real submission is answered when the job is stored, and that takes simulated time.
        at = ask(self.lab, "n001", "/watch/frame")["wanted"] + SUBMISSION_MICROS
        ask(self.lab, "n001", "/watch/clock", {"at": at})
        ask(self.lab, "n001", "/watch/frame?settled=true")
        yield

    def change(self, name="small"):
        ask(self.lab, "n001", "/watch/clicks", {"do": "submit", "node": 2, "name": name})


def changes(mesh, shows, letters):
    """From the answer to a submission on another node until the job is on the screen."""
    millis = []
    for name in (letter * 6 for letter in letters):
        with mesh.job(name):
            millis.append(timed(shows, name))
        time.sleep(4)
    return millis


def fill(lab, nodes, gpus, jobs):
    each = gpus // nodes
    lab.join("n000", "ada", "--gpus", f"sim:{each}xA100-80G", "--priority", "9")
    ticket = lab.on("n000", "invite", "--user", "bob", "--uses", str(nodes)).output().strip()
    for number in range(1, nodes):
        lab.up(f"n{number:03}", "--gpus", f"sim:{each}xA100-80G", "--join", ticket)
        calm(95)
        if number % 20 == 0:
            say(f"{number} nodes have joined")
    until("all are alive", lambda: ask(lab, "n000", "/v1/status")["gpus_free"] == each * nodes)
    for number, node in enumerate(lab.daemons):
        submit(lab, node, f"train-{number}", node=node, gpus=each)
        calm(95)
        if number % 20 == 0:
            say(f"{number} jobs run")
    say(f"submitting {jobs - nodes} jobs that wait")
    homes = list(lab.daemons)[-HOMES:]
    with ThreadPoolExecutor(8) as pool:
        waiting = range(jobs - nodes)
        list(pool.map(lambda at: submit(lab, homes[at % len(homes)], f"sweep-{at}"), waiting))
    until("all wait", lambda: ask(lab, "n000", "/v1/status")["queue"] >= jobs - nodes)
    time.sleep(20)
    print(f"processors before anybody looks: {psutil.cpu_percent(10):.0f} % busy", flush=True)


def measure_top(mesh, jobs):
    lab, start = mesh.lab, time.monotonic()
    top = Top(lab, "n001")
    top.shows("A100")
    print(f"top, first picture of a daemon: {(time.monotonic() - start) * 1000:.0f} ms")
    until("all are listed", lambda: ask(lab, "n001", "/v1/mesh/jobs?limit=1")["total"] >= jobs)
    print(f"all {jobs} jobs are known after {time.monotonic() - start:.1f} s", flush=True)
    time.sleep(10)
    firsts = []
    for _ in range(ROUNDS):
        start = time.monotonic()
        other = Top(lab, "n001")
        other.shows("train-")
        firsts.append((time.monotonic() - start) * 1000)
        other.close()
    report("top, first picture", firsts)
    report("top, a new job", changes(mesh, top.shows, "QWXYZJK"[:ROUNDS]))

    def change():
        mesh.change()
        time.sleep(0.25)

    processes = {"top": psutil.Process(top.process.pid), **mesh.daemons}
    used = cpu_percent(processes.values(), 30, change)
    for (name, process), percent in zip(processes.items(), used):
        memory = process.memory_info().rss >> 20
        print(f"four changes a second, {name}: {percent:.1f} % of a core, {memory} MiB", flush=True)
    top.close()


def measure_page(mesh):
    link = mesh.link()
    with open_browser() as browser:
        page = browser.new_page(viewport={"width": 1280, "height": 800})
        if isinstance(mesh, Simulated):
            # Its link leads to the picture of the links. The page remembers the key.
            page.goto(link)
            page.wait_for_function("() => location.hash == '#/'")
            link = link.split("#")[0] + "#/gpus"
        firsts = []
        for _ in range(ROUNDS):
            page.goto("about:blank")
            start = time.monotonic()
            page.goto(link, wait_until="commit")
            page.wait_for_function("() => document.querySelector('.cell, .tile')")
            firsts.append((time.monotonic() - start) * 1000)
        report("page, first picture", firsts)
        page.evaluate("() => { location.hash = '#/jobs' }")

        def shows(name):
            page.wait_for_function("name => document.body.textContent.includes(name)", arg=name)

        report("page, a new job", changes(mesh, shows, "BCDFGHL"[:ROUNDS]))


def idle(lab):
    for number in range(5):
        lab.join(f"n{number}", "ada", "--gpus", "sim:8xA100-80G")
    time.sleep(20)
    daemons, seconds = [lab.daemon(node) for node in lab.daemons], 120
    before = psutil.net_io_counters().bytes_sent
    used = cpu_percent(daemons, seconds)
    sent = (psutil.net_io_counters().bytes_sent - before) / seconds / len(daemons)
    memory = max(it.memory_info().rss for it in daemons) / 2**20
    print(f"{lab.program}: at most {max(used):.2f} % of a core, {memory:.1f} MiB; {sent:.0f} B/s")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["large", "simulated", "idle"])
    parser.add_argument("--nodes", type=int, default=300)
    parser.add_argument("--gpus", type=int, default=2400)
    parser.add_argument("--jobs", type=int, default=10_000)
    options = parser.parse_args()
    with WebMesh.temporary() as lab:
        try:
            if options.what == "idle":
                idle(lab)
            else:
                kind = Real if options.what == "large" else Simulated
                mesh = kind(lab, options.nodes, options.gpus, options.jobs)
                measure_top(mesh, options.jobs)
                measure_page(mesh)
        finally:
            # `stop` would print the log of each daemon.
            lab.daemons.clear()


if __name__ == "__main__":
    main()
