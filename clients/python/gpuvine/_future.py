"""A `concurrent.futures.Future` for a job, or for an element of an array."""

from __future__ import annotations

import concurrent.futures
import threading
import time
from collections.abc import Iterable
from typing import Any, TypeVar

from ._daemon import Daemon
from ._errors import Error, Unreachable

T = TypeVar("T")

# Short elements share a task, and are `starting` while it runs them, for about a second. After this
# many seconds, a job that is still `starting` is waiting for its files or packages.
SHARED_TASK_SECONDS = 2


class Future(concurrent.futures.Future[T]):
    """The result of a job. Other processes get it with `gpuvine.future(job_id)`."""

    def __init__(self, daemon: Daemon, job_id: str) -> None:
        super().__init__()
        self.job_id = job_id
        self._daemon = daemon
        # What each process has returned, if the job has several. The result is the first of these.
        self._values: list[Any] = []
        # Held during a request to cancel, so that the watcher does not report its effect as an
        # error. Callbacks never run under it.
        self._deciding = threading.RLock()
        self._is_cancelling = False

    def __repr__(self) -> str:
        state = "cancelled" if self.cancelled() else "finished" if self.done() else "pending"
        return f"<gpuvine.Future {self.job_id} {'running' if self.running() else state}>"

    def cancel(self) -> bool:
        """Cancels the job unless it has started. `gpuvine.cancel` also ends a running job."""
        try:
            return self._cancel(time.monotonic() + SHARED_TASK_SECONDS)
        except Error:
            return False

    def _cancel(self, starting_until: float) -> bool:
        with self._deciding:
            is_first = not self._is_cancelling
            if is_first:
                if self.running() or self.done():
                    return False
                home, job = self._daemon.locate(self.job_id)
                while job["state"] == "starting" and time.monotonic() < starting_until:
                    time.sleep(0.05)
                    home, job = self._daemon.locate(self.job_id)
                if job["state"] in ("waiting", "starting"):
                    self._daemon.post(f"{home}/{self.job_id}/cancel", now="true")
                elif (job.get("cause") or {}).get("kind") != "cancelled_early":
                    self.set_running_or_notify_cancel()
                    return False
                self._is_cancelling = True
        super().cancel()
        if is_first:
            # `wait` and `as_completed` see a cancelled future only after this.
            self.set_running_or_notify_cancel()
        return True

    def _start(self) -> bool:
        """Marks the future as running. Returns false if it is cancelled or has its outcome."""
        with self._deciding:
            if self._is_cancelling or self.done():
                return False
            return self.running() or self.set_running_or_notify_cancel()


def cancel_all(futures: Iterable[Future[Any]]) -> None:
    """Cancels those that have not started. Give the last one first: it is the last to start."""
    starting_until = time.monotonic() + SHARED_TASK_SECONDS
    for future in futures:
        try:
            future._cancel(starting_until)
        except Unreachable:
            # Each of the others would wait for its timeout, too.
            return
        except Error:
            continue
