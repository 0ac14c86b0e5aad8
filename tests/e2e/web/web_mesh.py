"""A mesh of several users with `gpuvine web`, and the browser that looks at it."""

import contextlib
import shutil

from mesh import Mesh, until
from playwright.sync_api import expect, sync_playwright

# Seconds that any step may take.
PATIENCE = 60


class WebMesh(Mesh):
    """Commands can be typed on each node. The first one is an admin's."""

    def join(self, name, user, *options):
        self.add(name, *options, user=user)
        until(
            f"{name} knows the others",
            lambda: len(self.json(name, "nodes")) == len(self.daemons),
            PATIENCE,
        )

    def submit(self, node, name, options, *command):
        """Returns the id of the job."""
        words = ["submit", "--no-upload", "--name", name, *options.split(), "--", *command]
        return self.json(node, *words)["id"]

    def web(self, node):
        """Starts `gpuvine web`, and returns its link."""
        return self.on(node, "web").until_printed("Ctrl-C").stdout.strip()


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
