"""Submits calls and commands, and finds their futures again."""

from __future__ import annotations

import concurrent.futures
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from ._calls import Arguments, runs_calls, submit_calls, submit_command
from ._daemon import Daemon
from ._future import Future, cancel_all
from ._options import Options, flags
from ._tracker import Tracker
from ._views import Job
from ._watcher import watch

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")

T = TypeVar("T")

# Seconds that a future waits for a daemon or a node that does not answer.
PATIENCE = 300.0


class Executor(concurrent.futures.Executor):
    """Runs each call as a job, in a copy of the current project.

    `options` are those of `gpuvine run`, and apply to each call. `max_workers` limits how many
    calls of one `map` run at the same time. A future raises `Unreachable` when the daemon or the
    job's node has not answered for `patience` seconds.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        *,
        patience: float = PATIENCE,
        **options: Unpack[Options],
    ) -> None:
        if max_workers is not None and max_workers < 1:
            raise ValueError(f"max_workers is {max_workers}: it must be at least 1")
        # A wrong name fails here, not at the first call.
        flags(options)
        self._options = options
        self._max_workers = max_workers
        self._patience = patience
        self._daemon = Daemon.find()
        # Held during a submission, so that `shutdown` cannot miss its futures.
        self._submitting = threading.RLock()
        self._is_shut_down = False
        # An ordered set.
        self._pending: dict[Future[Any], None] = {}

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Submits one call. Returns when the mesh has the job, and raises if it is refused."""
        return self._submit(fn, [(args, kwargs)], name_of(fn), is_array=False)[0]

    def submit_array(self, fn: Callable[..., T], *iterables: Iterable[Any]) -> list[Future[T]]:
        """Submits one array job as `map` does, and returns the future of each call."""
        return self._submit(fn, [(args, {}) for args in zip(*iterables)], name_of(fn))

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
    ) -> Iterator[T]:
        """Submits one array job, in which each element makes `chunksize` calls."""
        if chunksize < 1:
            raise ValueError(f"chunksize is {chunksize}: it must be at least 1")
        deadline = None if timeout is None else time.monotonic() + timeout
        if chunksize == 1:
            return in_order(self.submit_array(fn, *iterables), deadline)
        rows = list(zip(*iterables))
        chunks: list[Arguments] = [
            ([rows[start : start + chunksize]], {}) for start in range(0, len(rows), chunksize)
        ]
        futures = self._submit(lambda chunk: [fn(*row) for row in chunk], chunks, name_of(fn))
        return (value for chunk in in_order(futures, deadline) for value in chunk)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accepts no more calls. `cancel_futures` cancels those that have not started."""
        with self._submitting:
            self._is_shut_down = True
            pending = list(self._pending.copy())
        if cancel_futures:
            cancel_all(reversed(pending))
        if wait:
            concurrent.futures.wait(pending)

    def _submit(
        self, fn: Callable[..., T], calls: Sequence[Arguments], name: str, is_array: bool = True
    ) -> list[Future[T]]:
        with self._submitting:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if not calls:
                return []
            limit = f"%{self._max_workers}" if self._max_workers else ""
            array = f"0-{len(calls) - 1}{limit}" if is_array else None
            job = submit_calls(self._daemon, fn, calls, {"name": name, **self._options}, array)
            ids = [f"{job['id']}.{index}" for index in range(len(calls))] if array else [job["id"]]
            futures: list[Future[T]] = [Future(self._daemon, job_id) for job_id in ids]
            for future in futures:
                self._pending[future] = None
                future.add_done_callback(self._forget)
            watch(Tracker(self._daemon, futures, True, self._patience))
            return futures

    def _forget(self, future: Any) -> None:
        del self._pending[future]


def submit(
    command: str | Sequence[str | os.PathLike[str]],
    *,
    array: str | None = None,
    patience: float = PATIENCE,
    **options: Unpack[Options],
) -> Future[Job]:
    """Submits a command, or a line for `sh`. Its future raises `JobError` unless it succeeds."""
    daemon = Daemon.find()
    words = ["sh", "-c", command] if isinstance(command, str) else [os.fspath(it) for it in command]
    job = submit_command(daemon, ["--", *words], flags(options), array)
    return follow(daemon, job["id"], False, patience)


def future(job: str | int, *, patience: float = PATIENCE) -> Future[Any]:
    """The future of an earlier job, by its id or name. `ID.7` is call 7 of a `map`."""
    daemon = Daemon.find()
    _, view = daemon.locate(job)
    if runs_calls(view) and view.get("array"):
        raise ValueError(f"job {job} is an array: name one of its calls, such as {view['id']}.0")
    return follow(daemon, view["id"], runs_calls(view), patience)


def follow(daemon: Daemon, job_id: str, is_call: bool, patience: float) -> Future[Any]:
    found: Future[Any] = Future(daemon, job_id)
    watch(Tracker(daemon, [found], is_call, patience))
    return found


def in_order(futures: list[Future[T]], deadline: float | None) -> Iterator[T]:
    """Yields the results. Cancels the calls that have not started if the caller stops early."""
    futures.reverse()
    try:
        while futures:
            futures[-1].result(None if deadline is None else deadline - time.monotonic())
            # No reference to a result stays here, because it may be large.
            yield futures.pop().result()
    finally:
        cancel_all(futures)


def name_of(function: object) -> str:
    function = getattr(function, "func", function)
    return str(getattr(function, "__name__", type(function).__name__)).strip("<>")
