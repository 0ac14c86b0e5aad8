#!/usr/bin/env python3
"""Prints the means of `testnet replay` over traces and three changes of their durations.

Usage: testnet/bench/replay/table.py TESTNET TRACE...   The name of a trace ends with its number of GPUs.
"""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean

CASES = ["", "--short-time", "--preemptible=0.5", "--preemptible=1"]
FIGURES = ["mean_wait_min", "short_wait_min", "short_within_minute_percent", "worst_large_wait_h"]


def replay(trace, seed, case):
    gpus = Path(trace).stem.rsplit("-")[-1]
    words = [sys.argv[1], "replay", trace, f"--gpus={gpus}", f"--vary={seed}", "--json"]
    return json.loads(subprocess.check_output(words + case.split()))


def show(name, runs):
    print(f"{name:28}", *(f"{mean(run[it] for run in runs):8.1f}" for it in FIGURES), flush=True)


print(*FIGURES, sep=", ")
with ThreadPoolExecutor(os.cpu_count()) as pool:
    for case in CASES:
        started = [pool.submit(replay, it, seed, case) for it in sys.argv[2:] for seed in (1, 2, 3)]
        runs = [run.result() for run in started]
        if not case:
            for baseline in zip(*(run["baselines"] for run in runs), strict=True):
                show(baseline[0]["policy"], baseline)
        show(f"gpuvine {case}", runs)
