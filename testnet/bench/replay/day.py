#!/usr/bin/env python3
"""Runs one day of a trace on real daemons in compressed time, beside its replay.

Usage: GPUVINE_BIN=PROGRAM testnet/bench/replay/day.py TESTNET TRACE DAY SPEED   It needs psutil.

Jobs from earlier days that still run begin with the day, and no job runs beyond it by itself.
"""

import csv
import json
import subprocess
import sys
import time
from datetime import datetime
from pathlib import Path
from statistics import mean

sys.path.insert(0, str(Path(__file__).parents[3] / "tests/e2e/support"))
from mesh import LAPTOP, Mesh

DAY = 86_400
testnet, trace, day, speed = sys.argv[1:]
gpus, begin, speed = int(Path(trace).stem.rsplit("-")[-1]), int(day) * DAY, float(speed)


def jobs_of_the_day():
    for row in csv.DictReader(Path(trace).read_text().splitlines()):
        submitted = float(row["submit_s"]) - begin
        start, end = max(submitted, 0), min(submitted + float(row["duration_s"]), DAY)
        if start < end:
            yield start, end - start, int(row["gpus"]), row["user"]


def replay(jobs, path, speed):
    rows = [f"{at / speed},{runs / speed},{count},{user}\n" for at, runs, count, user in jobs]
    path.write_text("submit_s,duration_s,gpus,user\n" + "".join(rows))
    found = json.loads(
        subprocess.check_output([testnet, "replay", path, f"--gpus={gpus}", "--json"])
    )
    return [found[it] * speed for it in ("mean_wait_min", "p95_wait_min", "worst_large_wait_h")]


def run(jobs, mesh):
    for number in range(gpus // 8):
        mesh.add(f"server{number}", "--gpus", "sim:8xA100-80G", user=None)
    users = sorted({user for *_, user in jobs})
    for user in users:
        mesh.add(user, *LAPTOP, user=user)
    zero, started = time.monotonic(), []
    for at, runs, count, user in jobs:
        time.sleep(max(zero + at / speed - time.monotonic(), 0))
        nodes = -(-count // 8)
        options = ["--no-upload", f"-N{nodes}", f"-G{-(-count // nodes)}"]
        started.append(mesh.on(user, "--json", "run", *options, "sleep", runs / speed))
        # Jobs of the same moment keep their order.
        time.sleep(0.03)
    waits = []
    for process, (_, _, count, _) in zip(started, jobs, strict=True):
        job = json.loads(process.output())
        wait = datetime.fromisoformat(job["started"]) - datetime.fromisoformat(job["submitted"])
        waits.append((wait.total_seconds() * speed / 60, count))
    minutes = sorted(wait for wait, _ in waits)
    worst = max((wait / 60 for wait, count in waits if count >= 8), default=0)
    return mean(minutes), minutes[-(-len(minutes) * 95 // 100) - 1], worst


def show(name, figures):
    print(f"{name:20}", *(f"{it:8.1f}" for it in figures), flush=True)


with Mesh.temporary(parent=None, prints_logs=False) as mesh:
    jobs = list(jobs_of_the_day())
    print(f"{len(jobs)} jobs: mean wait and 95th percentile in min, worst large job in h")
    show("replay", replay(jobs, mesh.root / "day.csv", 1))
    show("replay, compressed", replay(jobs, mesh.root / "day.csv", speed))
    show("real daemons", run(jobs, mesh))
