import pytest
from serving_mesh import started


@pytest.fixture
def lab():
    with started(1) as lab:
        yield lab


@pytest.fixture
def large_lab():
    with started(3) as lab:
        yield lab
