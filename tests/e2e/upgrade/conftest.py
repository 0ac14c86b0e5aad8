"""A mesh of two versions, and the choice of the tests that fit the released one."""

import os
import re
import subprocess

import pytest
from mixed_mesh import MixedMesh


def pytest_collection_modifyitems(config, items):
    """Deselects tests for other releases. A skipped test would fail in CI."""
    printed = subprocess.check_output([os.environ["GPUVINE_OLD_BIN"], "--version"], text=True)
    version = tuple(map(int, re.search(r"(\d+)\.(\d+)", printed).groups()))
    unfit = ["released_since_0_2" if version < (0, 2) else "released_before_0_2"]
    unfit.append("released_since_0_3" if version < (0, 3) else "released_before_0_3")
    deselected = [item for item in items if any(map(item.get_closest_marker, unfit))]
    config.hook.pytest_deselected(items=deselected)
    items[:] = [item for item in items if item not in deselected]


@pytest.fixture
def lab():
    with MixedMesh.temporary() as lab:
        yield lab
        lab.print_jobs()
