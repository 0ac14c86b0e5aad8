"""Runs generated scripts on Slurm and on gpuvine. Exits with 1 if a difference is silent."""

import argparse
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from . import recorded, report
from .draw import draw
from .runner import WAYS, Clusters
from .script import Script
from .shrink import Examples
from .verdict import Trial


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run slurm generate", description=__doc__)
    add = parser.add_argument
    add("--from", dest="first", type=int, default=0, metavar="SEED", help="default: 0")
    add("--count", type=int, default=100, metavar="N", help="scripts (default: 100)")
    add("--way", action="append", choices=WAYS, help="default: all")
    add("--shrink", type=int, default=60, metavar="SECONDS", help="time limit (default: 60)")
    add("--save", action="store_true", help="record the examples of silent and refused causes")
    add("--again", action="store_true", help="do not use the cached results of these scripts")
    add("-j", type=int, default=3, metavar="N", help="clusters of each side (default: 3)")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the namespaces of the clusters need root; use sudo")
    if not os.path.isfile(os.environ.get("GPUVINE_BIN", "")):
        parser.error("set GPUVINE_BIN to the path of the program")
    return options


def main() -> bool:
    options, examples = arguments(), Examples()
    seeds = range(options.first, options.first + options.count)
    scripts = [draw(seed) for seed in seeds]
    with ExitStack() as stack, ThreadPoolExecutor(2 * options.j) as pool:
        slurm, ours = (Clusters(stack, it, options.j, cached=True) for it in ("slurm", "gpuvine"))

        def run(script: Script, way: str, again: bool = False) -> Trial:
            answer = slurm.observe(script, "slurm")
            return Trial.of(script, way, answer, ours.observe(script, way, again))

        def run_all_ways(script: Script) -> list[Trial]:
            slurm.observe(script, "slurm", options.again)
            return [run(script, way, options.again) for way in options.way or WAYS]

        trials = [trial for own in pool.map(run_all_ways, scripts) for trial in own]
        for trial in trials:
            examples.add(trial)
        report.counts(trials)
        causes = report.causes(trials)
        deadline = time.monotonic() + options.shrink
        list(pool.map(lambda cause: examples.shrink(cause, run, deadline), causes))
        report.examples(trials, examples.best, dict(zip(scripts, seeds)))
        if options.save:
            recorded.save([examples.best[cause].script for cause in causes], slurm, pool)
    return any(trial.verdict == "SILENT" for trial in trials)


if __name__ == "__main__":
    sys.exit(main())
