"""Fixtures: a mesh whose machines share no folder, and a project on its laptop."""

import contextlib
import tempfile

import gpuvine
import pytest
from isolated_mesh import IsolatedMesh
from mesh import LAPTOP


@contextlib.contextmanager
def new_lab():
    with IsolatedMesh.temporary(parent=None) as lab:
        lab.add("laptop", *LAPTOP)
        lab.add_server("alpha")
        yield lab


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
