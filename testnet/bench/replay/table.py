#!/usr/bin/env python3
"""Compares gpuvine's waits with those of Slurm's policy, on traces and on labs cut from them.

Example: testnet/bench/replay/table.py target/sim/testnet traces/*.csv
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import geometric_mean, mean
from typing import Any

import labs

PLAIN = "nobody declares anything"
CASES = {
    PLAIN: "--preemptible=0",
    "30 % of the users are light": "--light=0.3",
    "half are preemptible": "--preemptible=0.5",
    "all are preemptible": "--preemptible=1",
}
SLURM = "least GPU time first"
# Each figure with the value of one minute in it. Shorter waits count as a minute, because a ratio
# of two waits that nobody notices says nothing.
MEAN, LARGE = ("mean_wait_min", 1), ("worst_large_wait_h", 1 / 60)

Run = dict[str, Any]
Runs = dict[Path, list[Run]]


def replay(program: Path, traces: list[Path], option: str, seeds: int) -> Runs:
    def once(trace: Path, seed: int) -> Run:
        options = [f"--gpus={trace.stem.rsplit('-')[-1]}", option, "--json"]
        words = [str(program), "replay", str(trace), f"--vary={seed}", *options]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        return json.loads(done.stdout) if done.returncode == 0 else sys.exit(done.stderr)

    runs = {}
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for trace in traces:
            print(f"{len(runs)} of {len(traces)} traces", end="\r", file=sys.stderr)
            runs[trace] = list(pool.map(once, [trace] * seeds, range(1, seeds + 1)))
    return runs


def ratios(ours: Runs, slurm: Runs, figure: tuple[str, float]) -> dict[Path, float]:
    """For each trace that has the figure, the ratio of its means over the seeds."""
    name, least = figure
    means = {it: [mean(run[name] for run in runs[it]) for runs in (ours, slurm)] for it in ours}
    return {it: max(a, least) / max(b, least) for it, (a, b) in means.items() if a or b}


def cells(ours: Runs, slurm: Runs, groups: list[list[Path]]) -> list[str]:
    waits = dict.fromkeys(ours, 1.0) | ratios(ours, slurm, MEAN)
    worst = max(waits, key=waits.__getitem__)
    return [
        *(f"{geometric_mean(waits[it] for it in group):.2f}" if group else "" for group in groups),
        f"{waits[worst]:.2f} ({worst.stem})",
        f"{geometric_mean(ratios(ours, slurm, LARGE).values() or [1]):.2f}",
    ]


def baseline(run: Run) -> Run:
    return next(it for it in run["baselines"] if it["policy"] == SLURM)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("testnet", type=Path)
    parser.add_argument("traces", type=Path, nargs="+", help="each name ends with -GPUS.csv")
    parser.add_argument("--beside", type=Path, help="another build, against the same baseline")
    parser.add_argument("--seeds", type=int, default=8, help="changes of the durations")
    parser.add_argument("--labs", type=int, default=1, metavar="SEED", help="chooses the labs")
    parser.add_argument("--only", default="", help="a word of the cases besides the first one")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        groups = [args.traces, *labs.cut(args.traces, Path(folder), args.labs).values()]
        traces = [trace for group in groups for trace in group]
        sizes = [f"labs of {gpus}" for gpus in labs.SIZES]
        worst = ["worst trace", "worst large job", "worst trace beside the first case"]
        print("case", "mean wait", "teams", *sizes, *worst, sep=" | ")
        slurm: Runs = {}
        for program in filter(None, [args.testnet, args.beside]):
            plain: Runs = {}
            for case in [PLAIN, *(it for it in CASES if it != PLAIN and args.only in it)]:
                ours = replay(program, traces, CASES[case], args.seeds)
                slurm = slurm or {it: list(map(baseline, runs)) for it, runs in ours.items()}
                plain = plain or ours
                row = cells(ours, slurm, [traces, *groups])
                row.append(f"{max(ratios(ours, plain, MEAN).values(), default=1):.2f}")
                print(f"{program.name}: {case}", *row, sep=" | ", flush=True)


if __name__ == "__main__":
    main()
