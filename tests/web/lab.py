"""A mesh of several users with `gpuvine web`, and the browser that looks at it."""

import contextlib
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

from mesh import MACHINE, Mesh, until
from playwright.sync_api import expect, sync_playwright

# Seconds that any step may take.
PATIENCE = 60


class Lab(Mesh):
    """Commands can be typed on each node. The first one is an admin's."""

    def on(self, node, *arguments):
        return self.start([self.program, "--dir", self.root / node, *arguments])

    def json(self, node, *arguments):
        return json.loads(self.on(node, "--json", *arguments).output())

    def join(self, name, user, *options):
        first = next(iter(self.daemons), None)
        if first:
            options += ("--join", self.on(first, "invite", "--user", user).output().strip())
        else:
            self.on(name, "init", "--user", user).output()
        self.up(name, *options)
        until(
            f"{name} has joined",
            lambda: len(self.json(name, "nodes")) == len(self.daemons),
            PATIENCE,
        )

    def up(self, name, *options):
        up = [self.program, "--dir", self.root / name, "--json", "up", "--name", name, *options]
        up += ["--listen", "/ip4/127.0.0.1/tcp/0", "--no-mdns", "--always-on", "true"]
        if os.geteuid() == 0:
            # Tasks read files in the folder of the mesh, which only its owner can open.
            up += ["--task-user", "root"]
        self.daemons[name] = self.start([sys.executable, "-c", MACHINE, *up]).until_printed("}\n")

    def submit(self, node, name, options, *command):
        """Returns the id of the job."""
        words = ["submit", "--no-upload", "--name", name, *options.split(), "--", *command]
        return self.json(node, *words)["id"]

    def web(self, node):
        """Starts `gpuvine web`, and returns its link."""
        return self.on(node, "web").until_printed("Ctrl-C").stdout.strip()


@contextlib.contextmanager
def open_lab():
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory(prefix="gpuvine-web-", dir="/tmp") as root:
        lab = Lab(Path(root))
        try:
            yield lab
        finally:
            lab.stop()


@contextlib.contextmanager
def open_browser():
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        yield browser
        browser.close()


def open_job(page, link, job):
    page.goto(link)
    expect(page.locator(".summary")).to_be_visible()
    page.goto(f"{link.split('#')[0]}#/jobs/{job}")
