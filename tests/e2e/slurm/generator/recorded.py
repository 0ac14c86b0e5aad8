"""Shrunk scripts with Slurm's answers, which are replayed without Slurm."""

import json
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from . import report
from .facts import Observation
from .runner import WAYS, Clusters
from .script import Part, Script
from .shrink import Examples
from .verdict import Trial

FILE = Path(__file__).with_name("recorded.jsonl")
# How many trials may have each difference that gpuvine announces.
EXCUSES = FILE.with_name("excuses.json")
# Keeps the replay below two minutes.
SCRIPTS_MAX = 70


def load() -> dict[Script, Observation]:
    return {
        Script(tuple(Part(*part) for part in it["parts"])): Observation(it["facts"], it["messages"])
        for it in map(json.loads, FILE.read_text().splitlines())
    }


def save(scripts: list[Script], slurm: Clusters, pool: ThreadPoolExecutor) -> None:
    """Adds scripts, and renews all answers. Slurm must give an answer twice."""

    def line(script: Script) -> str:
        first, second = (slurm.observe(script, "slurm", again) for again in (False, True))
        if first.facts != second.facts or first.facts.get("JobState") == "RUNNING":
            print(f"not saved, because Slurm's answer varies or never comes:\n{script.text}")
            return ""
        return json.dumps(script._asdict() | first._asdict()) + "\n"

    scripts = list(dict.fromkeys([*load(), *scripts]))
    FILE.write_text("".join(pool.map(line, scripts[:SCRIPTS_MAX])))
    print(f"\n{len(load())} of {len(scripts)} scripts saved; the limit is {SCRIPTS_MAX}")


def are_excused(trials: list[Trial]) -> bool:
    """A message alone excuses nothing, or a program that refuses each option by name would pass."""
    used = Counter(cause for trial in trials for cause in trial.causes)
    if os.environ.get("GPUVINE_BLESS"):
        EXCUSES.write_text(json.dumps(used, indent=2, sort_keys=True) + "\n")

    excess = used - Counter(json.loads(EXCUSES.read_text()))
    for cause, count in excess.items():
        print(f"{count} more trials than {EXCUSES.name} allows: {cause}")
    return not excess


def replay(clusters: int) -> bool:
    """Returns whether each difference is announced and listed."""
    answers, examples = load(), Examples()
    with ExitStack() as stack, ThreadPoolExecutor(clusters) as pool:
        ours = Clusters(stack, "gpuvine", clusters, cached=False)

        def run(script: Script) -> list[Trial]:
            return [Trial.of(script, it, answers[script], ours.observe(script, it)) for it in WAYS]

        trials = [trial for own in pool.map(run, answers) for trial in own]
    silent = [trial for trial in trials if trial.verdict == "SILENT"]
    for trial in silent:
        examples.add(trial)
    report.counts(trials)
    report.examples(silent, examples.best, {})
    return not silent and are_excused(trials)
