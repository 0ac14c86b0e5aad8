"""Fetches what ended jobs have left, and turns it into values and exceptions."""

from __future__ import annotations

import contextlib
import pickle
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ._daemon import Daemon, View, is_up
from ._errors import Error, JobError, RemoteError, RemoteTraceback, Unreachable
from ._views import read_logs
from ._worker import RESULT_PREFIX


def may_have_outcome(job: View) -> bool:
    """Whether the process has ended by itself. The reason of any other end comes first."""
    kind = (job.get("cause") or {}).get("kind")
    return job["state"] in ("succeeded", "unknown") or (job["state"], kind) == ("failed", "exited")


def check_nodes(job: View, nodes: Sequence[View]) -> None:
    """Raises if a copy from this job would wait for a node that is down."""
    tasks = (job.get("gang") or {}).get("tasks", [job])
    up = {node["name"] for node in nodes if is_up(node)}
    for name in (task["node_name"] for task in tasks):
        if name is not None and name not in up:
            raise Unreachable(f"{name} has its result, but does not answer", "no_answer")


def fetch(daemon: Daemon, jobs: Sequence[View], folder: Path) -> None:
    """Copies the outcomes of one job, or of elements that have shared a task."""
    first = jobs[0]["id"]
    names = f"{first}-*" if len(jobs) == 1 else f"{first.partition('.')[0]}.*"
    gang = jobs[0].get("gang")

    def check() -> None:
        # The program itself waits for a lost node without a limit.
        check_nodes(jobs[0], daemon.get("/v1/nodes"))

    for task in [f"{first}.{node}" for node in range(gang["nodes"])] if gang else [first]:
        try:
            daemon.run(["cp", f"{task}:{RESULT_PREFIX}{names}", str(folder)], check)
        except Error as error:
            if error.code != "no_files":
                raise


def confirm(daemon: Daemon, job: View) -> None:
    """Lets the node remove outcomes that are here. With `out`, the daemon does that."""
    with contextlib.suppress(Error):
        _, whole = daemon.locate(job["id"].partition(".")[0])
        words = (whole.get("command_line") or {}).get("words", ["--out="])
        if not any(word.startswith("--out=") for word in words):
            ids = [job.get("batch") or job["id"]]
            daemon.send("/v1/disk/delivered", {"ids": ids, "node": job.get("node")})


def load(daemon: Daemon, job: View, folder: Path) -> list[Any]:
    """Returns the value of each process of a job, by rank, or raises its first exception."""
    prefix = f"{RESULT_PREFIX}{job['id']}-"
    paths = [path for path in folder.glob(f"{prefix}*") if path.name[len(prefix) :].isdigit()]
    paths.sort(key=lambda path: int(path.name[len(prefix) :]))
    headers = {path: read_header(path) for path in paths}
    # Later exceptions of other processes are usually consequences of the first.
    failures = sorted((at, path) for path, (kind, at, *_) in headers.items() if kind != "value")
    if failures:
        raise read_exception(job, failures[0][1])
    if not paths or job["state"] == "failed":
        raise job_error(daemon, job)
    try:
        return [read_content(path) for path in paths]
    except Exception as error:
        message = f"cannot load the result of job {job['id']} here: {error!r}"
        raise RemoteError(f"{message}; return plain values, or install what it needs") from error


def is_unloaded(outcome: object) -> bool:
    """Whether `load` has failed with a value that another process may be able to load."""
    cause = outcome.__cause__ if isinstance(outcome, RemoteError) else None
    return cause is not None and not isinstance(cause, RemoteTraceback)


def job_error(daemon: Daemon, job: View) -> JobError:
    """Explains why a job has no result."""
    state, reason = job["state"], job.get("reason") or job["state"]
    if job.get("files_removed"):
        reason = f"its result was removed: {job['files_removed']}"
    elif state == "succeeded":
        reason = "it has left no result: the process exited before the function returned"
    elif may_have_outcome(job):
        with contextlib.suppress(Error):
            if last := read_logs(daemon, job["id"], "stderr", tail=1, skip_redraws=True).strip():
                reason += f" ({' '.join(last.split())[-500:]})"
    said = reason if reason.startswith(state) else f"{state}: {reason}"
    message = f"job {job['id']} {said}; see `gpuvine logs {job['id']}`"
    return JobError(message, state, job["id"], job.get("exit_code"))


def read_exception(job: View, path: Path) -> BaseException:
    kind, _, summary, trace = read_header(path)
    where = f"job {job['id']} on {job.get('node_name') or 'its node'}"
    error: BaseException = RemoteError(f"{where}: {summary}")
    if kind == "error":
        # Its class may be missing here, or need other arguments than those that it has kept.
        with contextlib.suppress(Exception):
            if isinstance(loaded := read_content(path), BaseException):
                error = loaded
    if trace:
        error.__cause__ = RemoteTraceback(f"{where}\n{trace.rstrip()}")
    return error


def read_header(path: Path) -> tuple[str, float, str, str]:
    with path.open("rb") as file:
        kind, at, summary, trace = pickle.load(file)
    return kind, at, summary, trace


def read_content(path: Path) -> Any:
    with path.open("rb") as file:
        pickle.load(file)
        return pickle.load(file)
