"""Each test runs with each version of the driver, and with and without root."""

import os
from pathlib import Path

import pytest
from build import Driver
from machine import Machine
from server import Server


@pytest.fixture(scope="session", params=os.environ["GPUVINE_NVIDIA_RELEASES"].split())
def driver(request, tmp_path_factory):
    packages = Path(os.environ["GPUVINE_NVIDIA"], request.param)
    return Driver(packages, tmp_path_factory.mktemp("build"))


@pytest.fixture
def machine(driver):
    with Machine.temporary(driver) as machine:
        yield machine


@pytest.fixture(params=["root", "account"])
def new_server(request, machine):
    """A server whose daemon has not started yet."""
    with Server.temporary() as server:
        if request.param == "account":
            server.drop_root()
        yield server


@pytest.fixture
def server(new_server):
    new_server.start_daemon()
    new_server.until_gpus_are(["free"] * 4)
    return new_server
