"""A user's program for the package of 0.2.0 (7a481795). Do not edit it: a change that needs an
edit here breaks users.

It uses what 0.1.2 lacks. It expects a service `files` of ada that answers `/greeting` with `hello`.
"""

import os
import pickle
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from urllib.request import urlopen

import gpuvine


@dataclass
class Point:
    x: int


def copy(point):
    return pickle.loads(pickle.dumps(point)).x


def greet():
    with urlopen(os.environ["GPUVINE_SERVICE_FILES_URL"].rstrip("/") + "/greeting") as answer:
        return answer.read()


(service,) = [listed for listed in gpuvine.services() if listed.name == "files"]
assert isinstance(service, gpuvine.Service)
assert (service.owner, service.state, service.replicas_ready) == ("ada", "ready", 1)
assert service.current and service.allowed and service.models == []
assert isinstance(service.reason, str) and service.raw["job"] == service.job
assert service.job in [job.id for job in gpuvine.jobs(state="running")]

for name in ("files", "ada/files"):
    with gpuvine.connect(name) as address, urlopen(f"{address}/greeting") as answer:
        assert answer.read() == b"hello\n"
with gpuvine.connect() as address, urlopen(f"{address}/models") as answer:
    assert b'"data"' in answer.read()
with gpuvine.Executor(service="files") as executor:
    assert executor.submit(greet).result() == b"hello\n"

options: gpuvine.Options = {"preemptible": True, "grace": timedelta(minutes=2), "refresh": True}
with gpuvine.Executor(**options) as executor:
    assert executor.submit(copy, Point(3)).result() == 3

first = gpuvine.submit(["sh", "-c", "echo one > result"], out="result")
second = gpuvine.submit(["cat", "result"], after=first.job_id, service=["files"])
assert gpuvine.logs(second.result().id, stream="stdout") == "one\n"

Path("shared").mkdir()
write = gpuvine.submit(["sh", "-c", "echo two > shared/note"], out_shared="shared")
read = gpuvine.submit(["cat", "shared/note"], after=write.job_id, out_shared=[Path("shared")])
assert gpuvine.logs(read.result().id, stream="stdout") == "two\n"

try:
    with gpuvine.connect("unknown"):
        pass
except gpuvine.Error as refusal:
    print(refusal.code)
