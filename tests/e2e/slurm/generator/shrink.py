"""Finds a small script for each cause."""

import threading
import time
from collections.abc import Callable, Iterator

from .script import PROBE, STEPS, Part, Script
from .verdict import Trial


def size(script: Script) -> tuple[int, int]:
    return len(script.parts), len(script.text)


def smaller(script: Script) -> Iterator[Script]:
    """Large cuts come first."""
    parts = script.parts
    yield Script(())
    yield Script((Part(STEPS[0], f"srun{{}} {PROBE} STEP"),))
    yield Script(tuple(it for it in parts if it.option or it.place in STEPS))
    for place in ["batch", *reversed(STEPS)]:
        yield Script(tuple(it for it in parts if it.place != place))
    for length in (4, 2, 1):
        for start in range(0, len(parts), length):
            yield Script(parts[:start] + parts[start + length :])


class Examples:
    """The smallest trial of each cause. Shrinking one cause often improves others, too."""

    def __init__(self) -> None:
        self.best: dict[str, Trial] = {}
        self.lock = threading.Lock()

    def add(self, trial: Trial) -> None:
        with self.lock:
            for cause in trial.causes:
                if cause not in self.best or size(trial.script) < size(self.best[cause].script):
                    self.best[cause] = trial

    def shrink(self, cause: str, run: Callable[[Script, str], Trial], deadline: float) -> None:
        # Sets of parts without which the cause has vanished.
        needed: list[set[Part]] = []
        trial = None
        while trial is not self.best[cause]:
            trial = self.best[cause]
            for script in smaller(trial.script):
                if time.monotonic() > deadline or trial is not self.best[cause]:
                    break
                cut = set(trial.script.parts) - set(script.parts)
                is_new = set(script.parts) - set(trial.script.parts)
                is_futile = not is_new and any(parts <= cut for parts in needed)
                if size(script) < size(trial.script) and script.is_comparable and not is_futile:
                    self.add(result := run(script, trial.way))
                    if cause not in result.causes:
                        needed.append(cut)
