"""Lists jobs, GPUs and services, reads output and metrics, and cancels jobs."""

from __future__ import annotations

import json
import math
import warnings
from dataclasses import dataclass, field, fields
from typing import Any, Literal

from ._daemon import Daemon, View
from ._errors import Unreachable

ACTIVE = ("waiting", "starting", "running")

# Kinds of frames in an attached stream: see docs/reference/api.md.
STDOUT, STDERR, MISSING, ENDED, UNAVAILABLE = 16, 17, 18, 20, 21


@dataclass(frozen=True)
class Job:
    """A job at one moment. `raw` has all its values: see docs/reference/api.md."""

    id: str
    name: str
    owner: str
    state: str
    reason: str | None
    node_name: str | None
    exit_code: int | None
    raw: dict[str, Any] = field(repr=False, compare=False)


@dataclass(frozen=True)
class Gpu:
    """A GPU at one moment. `raw` has all its values: see docs/reference/api.md."""

    node_name: str
    index: int
    model: str
    memory_bytes: int
    state: str
    job: str | None
    raw: dict[str, Any] = field(repr=False, compare=False)


@dataclass(frozen=True)
class Service:
    """A version of a service at one moment. `raw` has all values of `gpuvine services --json`."""

    name: str
    owner: str
    state: str
    reason: str
    job: str
    current: bool
    allowed: bool
    replicas_ready: int
    models: list[str] = field(hash=False)
    raw: dict[str, Any] = field(repr=False, compare=False)


@dataclass(frozen=True)
class Run:
    """A row of `gpuvine compare`. `raw` has all its values, with the curves."""

    id: str
    state: str
    arguments: dict[str, str] = field(hash=False)
    metrics: dict[str, float] = field(hash=False)
    results: str | None
    raw: dict[str, Any] = field(repr=False, compare=False)


def jobs(*, state: str | None = None, owner: str | None = None) -> list[Job]:
    """The jobs of the mesh, the oldest first.

    `state` is `active`, `ended`, or states with commas, such as `failed,lost`.
    """
    daemon = Daemon.find()
    found: dict[str, View] = {}
    page = None
    while True:
        answer = daemon.get("/v1/mesh/jobs", state=state, owner=owner, limit=1000, page=page)
        found.update((view["id"], view) for view in answer["jobs"])
        if not (page := answer.get("next")):
            break
    for node in answer["silent"]:
        warnings.warn(f"{node['name']} {node['why']}: its jobs may be missing", stacklevel=2)
    # The list of the mesh is a moment behind: it could lack a job that was just submitted here.
    for view in daemon.get("/v1/jobs"):
        found[view["id"]] = {**found.get(view["id"], {}), **view}

    def fits(view: View) -> bool:
        listed = view["state"]
        # As in the list of the mesh, an idle service is not among the waiting jobs.
        if listed == "waiting" and view.get("details", {}).get("service") and not view.get("cause"):
            listed = "running"
        names = {listed, "active" if listed in ACTIVE else "ended"}
        return owner in (None, view["owner"]) and (not state or bool(names & {*state.split(",")}))

    views = sorted(filter(fits, found.values()), key=lambda view: view.get("submitted") or "")
    return [job_of(view) for view in views]


def gpus() -> list[Gpu]:
    """All GPUs of the mesh."""
    return [Gpu(**values(Gpu, view)) for view in Daemon.find().get("/v1/gpus")]


def services() -> list[Service]:
    """The services of the mesh. One that is being replaced is listed with both versions."""
    return [Service(**values(Service, view)) for view in Daemon.find().run(["services"])]


def compare(*jobs: str | int, sort: str | None = None, best: bool = False) -> list[Run]:
    """The runs that `gpuvine compare` shows, the best one first.

    Each metric has its last value, or with `best` its best one.
    """
    options = [f"--sort={sort}"] * (sort is not None) + ["--best"] * best
    table = Daemon.find().run(["compare", *options, "--", *map(str, jobs)])
    for why in table["missing"]:
        warnings.warn(f"some values are missing: {why}", stacklevel=2)
    return [run_of(view) for view in table["runs"]]


def logs(
    job: str | int, *, stream: Literal["stdout", "stderr", "both"] = "both", tail: int | None = None
) -> str:
    """What a job has printed until now, or the last `tail` lines of each stream."""
    return read_logs(Daemon.find(), job, stream, tail)


def cancel(job: str | int, *, now: bool = False) -> None:
    """Cancels a job, also if it is running. `now` sends SIGKILL without a grace period."""
    daemon = Daemon.find()
    home, view = daemon.locate(job)
    daemon.post(f"{home}/{view['id']}/cancel", now=str(now).lower())


def read_logs(
    daemon: Daemon, job: str | int, stream: str, tail: int | None = None, skip_redraws: bool = False
) -> str:
    home, view = daemon.locate(job)
    output = bytearray()
    query = {"stream": stream, "tail": tail, "skip_redraws": str(skip_redraws).lower()}
    for kind, content in daemon.frames(f"{home}/{view['id']}/logs", **query):
        if kind in (STDOUT, STDERR):
            output += content
        elif kind == MISSING:
            gap = json.loads(content)
            output += f"\n[bytes {gap['from']} to {gap['to']} are missing]\n".encode()
        elif kind == UNAVAILABLE:
            message = f"cannot read the output of job {job}: {json.loads(content)}"
            raise Unreachable(message, "output_incomplete")
        elif kind == ENDED:
            return output.decode(errors="replace")
    raise Unreachable(f"the output of job {job} was cut off: try again", "connection_lost")


def job_of(view: View) -> Job:
    return Job(**values(Job, view))


def run_of(view: View) -> Run:
    metrics = {name: math.nan if value is None else value for name, value in view["values"].items()}
    return Run(**{**values(Run, view), "metrics": metrics})


def values(kind: type[Job | Gpu | Run | Service], view: View) -> dict[str, Any]:
    return {**{it.name: view.get(it.name) for it in fields(kind)}, "raw": view}
