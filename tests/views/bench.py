"""Measures `top` and the page over a large mesh, and daemons that nobody watches."""

import argparse
import base64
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

import psutil
from lab import open_browser, open_lab
from mesh import until

HOMES = 10
ROUNDS = 7


def say(text):
    print(f"{time.strftime('%T')} {text}", file=sys.stderr, flush=True)


def ask(lab, node, path, body=None):
    connection = http.client.HTTPConnection("gpuvine")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(str(lab.root / node / "gpuvine.sock"))
    connection.request("GET" if body is None else "POST", path, body and json.dumps(body))
    answer = json.load(connection.getresponse())
    connection.close()
    return answer


def submit(lab, home, name, **fields):
    args = [base64.b64encode(word).decode() for word in (b"sleep", b"86400")]
    job = {"name": name, "gpus": 8, "args": args, "env": [], "stdin": False, "detached": True}
    job |= {"time_limit": {"secs": 86400}, "key": int.from_bytes(os.urandom(6), "big"), **fields}
    return until(f"{name} is accepted", lambda: ask(lab, home, "/v1/jobs", job).get("id"))


def daemon(lab, node):
    return psutil.Process(lab.daemons[node].popen.pid).children()[0]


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


def changes(lab, shows, letters):
    """From the answer to a submission on another node until the job is on the screen."""
    millis = []
    for name in (letter * 6 for letter in letters):
        job = submit(lab, "n002", name, gpus=0, node="n002")
        millis.append(timed(shows, name))
        lab.on("n002", "cancel", job).output()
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


def measure_top(lab, jobs):
    start = time.monotonic()
    top = Top(lab, "n001")
    top.shows("n000")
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
    report("top, a new job", changes(lab, top.shows, "QWXYZJK"[:ROUNDS]))

    def change():
        submit(lab, "n002", "held", held=True)
        time.sleep(0.25)

    processes = [psutil.Process(top.process.pid), daemon(lab, "n001"), daemon(lab, "n005")]
    used = cpu_percent(processes, 30, change)
    print("% of a core with four changes a second: top {:.1f}, ".format(*used), end="")
    print("its daemon {1:.1f}, another daemon {2:.1f}".format(*used))
    print(f"memory of its daemon: {processes[1].memory_info().rss >> 20} MiB", flush=True)
    top.close()


def measure_page(lab):
    link = lab.web("n001")
    with open_browser() as browser:
        page = browser.new_page(viewport={"width": 1280, "height": 800})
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

        report("page, a new job", changes(lab, shows, "BCDFGHL"[:ROUNDS]))


def idle(lab):
    for number in range(5):
        lab.join(f"n{number}", "ada", "--gpus", "sim:8xA100-80G")
    time.sleep(20)
    daemons, seconds = [daemon(lab, node) for node in lab.daemons], 120
    before = psutil.net_io_counters().bytes_sent
    used = cpu_percent(daemons, seconds)
    sent = (psutil.net_io_counters().bytes_sent - before) / seconds / len(daemons)
    memory = max(it.memory_info().rss for it in daemons) / 2**20
    print(f"{lab.program}: at most {max(used):.2f} % of a core, {memory:.1f} MiB; {sent:.0f} B/s")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["large", "idle"])
    parser.add_argument("--nodes", type=int, default=300)
    parser.add_argument("--gpus", type=int, default=2400)
    parser.add_argument("--jobs", type=int, default=10_000)
    options = parser.parse_args()
    with open_lab() as lab:
        try:
            if options.what == "idle":
                idle(lab)
            else:
                fill(lab, options.nodes, options.gpus, options.jobs)
                measure_top(lab, options.jobs)
                measure_page(lab)
        finally:
            # `stop` would print the log of each daemon.
            lab.daemons.clear()


if __name__ == "__main__":
    main()
