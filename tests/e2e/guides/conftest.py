"""The mesh of docs/start.md: a laptop, and a server with two GPUs."""

from collections.abc import Iterator

import pytest
from laptop import Laptop
from mesh import LAPTOP, Mesh


@pytest.fixture
def laptop() -> Iterator[Laptop]:
    with Mesh.temporary() as mesh:
        mesh.add("server", "--gpus", "sim:2xA100-80G")
        mesh.add("laptop", *LAPTOP)
        yield Laptop(mesh)
