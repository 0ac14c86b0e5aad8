"""Servers with one GPU each, the laptops of ada and bob, and callers."""

import contextlib
import http.client
import json
import os
import shutil
import socket
import threading
import time
from collections import namedtuple
from pathlib import Path

import psutil
import pytest
from mesh import LAPTOP, Mesh, until
from playwright.sync_api import sync_playwright

SERVER = ("--gpus", "sim:1xA100-80G")
TOOLS = Path(os.environ["GPUVINE_TOOLS"])
PATIENCE = 120


class ServingMesh(Mesh):
    def typed(self, user, *arguments):
        return self.on(user, *arguments, folder=self.root / "project")

    def serve(self, version, *options, name="chat", port=None, user="ada"):
        """With a port, two replicas cannot run on one machine."""
        fixed = ["--port", port] if port else []
        command = ["python3", "server.py", version, *fixed[1:]]
        return self.typed(user, "serve", "--name", name, *fixed, *options, "--", *command)

    def record(self, user, name, *options, traits=()):
        """Serves recorder.py for all users."""
        command = ["python3", "recorder.py", user, *traits]
        served = self.typed(
            user, "serve", "-G0", "-J", name, "--allow=all", *options, "--", *command
        )
        served.output()
        return served.stderr

    def connect(self, user, *arguments):
        free = [] if "--listen" in arguments else ["--port=0"]
        process = self.typed(user, "--json", "connect", *free, *arguments).until_printed("}\n")
        return json.loads(process.stdout)["port"]

    def until_service(self, user="bob", **fields):
        """Waits until there is one version, and it has these fields."""

        def find():
            versions = self.json(user, "services")
            return len(versions) == 1 and fields.items() <= versions[0].items() and versions[0]

        return until(f"the service has {fields}", find, PATIENCE)

    def replicas(self):
        """The processes of server.py, whatever gpuvine says."""
        found = []
        for daemon in self.daemons.values():
            with contextlib.suppress(psutil.Error):
                for process in psutil.Process(daemon.popen.pid).children(recursive=True):
                    with contextlib.suppress(psutil.Error):
                        found += [process] * (process.cmdline()[1:2] == ["server.py"])
        return found

    def until_free(self):
        def is_free():
            return not self.replicas() and all(not it["job"] for it in self.json("bob", "gpus"))

        until("all GPUs are free", is_free, PATIENCE)


@contextlib.contextmanager
def started(servers, before=lambda name: ()):
    with ServingMesh.temporary() as lab:
        lab.env["GPUVINE_LOG"] = "warn,gpuvine=info,gpuvine::daemon::event_loop::jobs=debug"
        (lab.root / "project").mkdir()
        for name in ("server.py", "recorder.py"):
            shutil.copy(Path(__file__).with_name(name), lab.root / "project")
        for name in (f"n{number}" for number in range(servers)):
            lab.add(name, *SERVER, user="ops", before=before(name))
        for user in ("ada", "bob"):
            lab.add(user, *LAPTOP, user=user)

        def has_all_links(node):
            return sum(it["linked"] or it["me"] for it in lab.json(node, "nodes")) == servers + 2

        until("all nodes are linked", lambda: all(map(has_all_links, lab.daemons)), PATIENCE)
        yield lab


def need(found, what):
    if not found:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(f"it needs {what}")


@contextlib.contextmanager
def chromium():
    """It reaches only this machine, which is also `lab.test`."""
    program = shutil.which("chromium")
    need(program, "chromium")
    rules = "MAP lab.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE *.localhost"
    options = [f"--host-resolver-rules={rules}", "--no-proxy-server"]
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=options)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def send(port, path="/", body=None, method=None, **headers):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method or ("GET" if body is None else "POST"), path, body, headers)
    return connection


def call(*arguments, **headers):
    with contextlib.closing(send(*arguments, **headers)) as connection:
        response = connection.getresponse()
        return response.status, response.read().decode()


def head_of(*arguments, **headers):
    with contextlib.closing(send(*arguments, **headers)) as connection:
        return connection.getresponse()


def seen(*arguments, **headers):
    """What recorder.py has got of a request."""
    status, body = call(*arguments, **headers)
    assert status == 200, body
    return json.loads(body)


Answer = namedtuple("Answer", "began ended version node error")


class Load:
    """Clients that keep their connections, send one request after the other, and never retry."""

    def __init__(self, port):
        self.answers, self.ends = [], False
        self.threads = [threading.Thread(target=self.run, args=[port], daemon=True) for _ in "abc"]
        for thread in self.threads:
            thread.start()

    def run(self, port):
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
        while not self.ends:
            began, version, node, error = time.monotonic(), None, None, None
            try:
                connection.request("GET", "/slow")
                response = connection.getresponse()
                if response.status != 200:
                    error = f"{response.status} {response.read()}"
                else:
                    version, node = response.readline().decode().split() or (None, None)
                    error = None if response.read() == b"01234" else "not whole"
            except (OSError, http.client.HTTPException) as broken:
                error = f"broken: {broken!r}"
            if error:
                error = error if version or error != "not whole" else "broken: after its head"
                connection.close()
            self.answers.append(Answer(began, time.monotonic(), version, node, error))

    def next(self):
        """The first answer to a request that begins after this call."""
        now = time.monotonic()
        later = until("an answer", lambda: [it for it in self.answers if it.began > now], PATIENCE)
        return later[0]

    def stop(self):
        """Returns the requests that have failed."""
        self.ends = True
        for thread in self.threads:
            thread.join()
        return [answer for answer in self.answers if answer.error]
