"""Programs and their jobs call a service."""

import os
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

import gpuvine
import pytest
from isolated_mesh import HERE


def test_a_service_answers_in_a_block_and_in_a_job(lab):
    server = "python3 -m http.server --bind 127.0.0.1 {port}"
    lab.gpuvine(*f"serve --no-upload --name files -- {server}".split()).output()
    [service] = gpuvine.services()
    assert (service.name, service.state, service.allowed) == ("files", "ready", True)
    with gpuvine.connect("files", pass_key=True) as address, urlopen(address) as answer:
        assert answer.status == 200
    with pytest.raises(URLError):
        urlopen(address)
    with gpuvine.connect() as address, urlopen(f"{address}/models") as answer:
        assert b'"data"' in answer.read()
    with pytest.raises(gpuvine.Error) as raised, gpuvine.connect("other"):
        pass
    assert raised.value.code == "no_such_service"
    with gpuvine.Executor(service="files") as ex:
        future = ex.submit(lambda: urlopen(os.environ["GPUVINE_SERVICE_FILES_URL"]).status)
    assert future.result() == 200


def test_a_program_for_the_package_of_0_2_works(own_lab):
    Path("greeting").write_text("hello\n")
    server = "python3 -m http.server --bind 127.0.0.1 {port}"
    own_lab.gpuvine(*f"serve --name files -- {server}".split(), folder=Path.cwd()).output()
    assert own_lab.python(HERE / "programs/released_7a481795.py").output() == "no_such_service\n"
