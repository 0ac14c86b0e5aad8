"""The threads that follow all jobs of this process."""

from __future__ import annotations

import functools
import os
import queue
import threading
import time

from ._daemon import Daemon
from ._errors import Error
from ._tracker import Task, Tracker, run

# Seconds between two rounds of requests. The pause grows while nothing happens.
PAUSE_MIN, PAUSE_MAX = 0.02, 1.0

# Threads that fetch results and run callbacks.
COPIERS = 4

_starting = threading.Lock()


def watch(tracker: Tracker) -> None:
    with _starting:
        watcher = _watcher(os.getpid())
    watcher.new.put(tracker)


@functools.cache
def _watcher(process: int) -> Watcher:
    """One for each process, because a forked child has none of its parent's threads."""
    return Watcher()


class Watcher:
    """Its threads do not keep the process alive: jobs continue, and can be found again."""

    def __init__(self) -> None:
        self.new: queue.SimpleQueue[Tracker] = queue.SimpleQueue()
        self.tasks: queue.SimpleQueue[Task] = queue.SimpleQueue()
        for target in [self.follow] + COPIERS * [self.work]:
            threading.Thread(target=target, name="gpuvine", daemon=True).start()

    def follow(self) -> None:
        trackers: list[Tracker] = []
        pause = PAUSE_MIN
        while True:
            try:
                trackers.append(self.new.get(timeout=pause if trackers else None))
                while not self.new.empty():
                    trackers.append(self.new.get())
                pause = PAUSE_MIN
            except queue.Empty:
                pause = min(pause * 1.2, PAUSE_MAX)
            began = time.monotonic()
            if self.poll(trackers):
                pause = PAUSE_MIN
            trackers = [tracker for tracker in trackers if not tracker.is_finished()]
            # With many jobs, the requests take at most a third of the time.
            time.sleep(min(2 * (time.monotonic() - began), PAUSE_MAX))

    def poll(self, trackers: list[Tracker]) -> bool:
        """Returns whether any future is about to be complete."""
        is_active = False
        # A daemon that hangs costs one timeout in a round, not one for each job.
        silent: dict[Daemon, Error] = {}
        for tracker in trackers:
            try:
                known = silent.get(tracker.daemon)
                tasks = tracker.miss(known) if known else tracker.poll()
            except Error as error:
                if error.code == "daemon_unreachable":
                    silent[tracker.daemon] = error
                tasks = tracker.miss(error)
            except Exception as error:  # noqa: BLE001
                tasks = tracker.fail(error)
            for task in tasks:
                self.tasks.put(task)
                is_active = True
        return is_active

    def work(self) -> None:
        while True:
            run(self.tasks.get())
