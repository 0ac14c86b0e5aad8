"""Fixtures: a mesh whose machines share no folder, and a project on its laptop."""

import contextlib
import os
import signal
import tempfile
from pathlib import Path

import gpuvine
import pytest
from lab import Lab
from mesh import LAPTOP


def pytest_configure():
    # Stop the daemons also when `timeout` ends the tests.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Commands in the background of a shell ignore Ctrl-C, and their children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if report.skipped and os.environ.get("CI") == "true":
        report.outcome = "failed"
        report.longrepr = f"no test may be skipped in CI: {report.longrepr}"
    return report


@contextlib.contextmanager
def new_lab():
    # pytest's own folders have paths too long for sockets, and other users cannot enter them.
    with tempfile.TemporaryDirectory(prefix="gpuvine-") as root:
        os.chmod(root, 0o755)
        lab = Lab(Path(root).resolve())
        try:
            lab.add("laptop", *LAPTOP)
            lab.add_server("alpha")
            yield lab
        finally:
            lab.stop()


@contextlib.contextmanager
def on_laptop(lab):
    """Makes this process a program on the laptop, in a new project."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tempfile.mkdtemp(dir=lab.files))
        patch.delenv("GPUVINE_SOCKET", raising=False)
        for name, value in lab.user_env.items():
            patch.setenv(name, value)
        yield lab


@pytest.fixture(scope="module")
def shared_lab():
    with new_lab() as lab:
        yield lab


@pytest.fixture
def lab(shared_lab):
    with on_laptop(shared_lab):
        yield shared_lab
        for job in gpuvine.jobs(state="active"):
            gpuvine.cancel(job.id, now=True)


@pytest.fixture
def own_lab():
    """For a test that breaks or adds machines."""
    with new_lab() as lab, on_laptop(lab):
        yield lab
