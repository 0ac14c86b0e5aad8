"""Cuts small labs from the traces of large teams."""

import csv
import random
from pathlib import Path

SIZES = (8, 16, 32)
LABS_OF_EACH_SIZE = 12
USERS = range(3, 9)
LOAD = (0.5, 0.85)
TRIES_MAX = 100_000

Row = dict[str, str]


def read(trace: Path) -> dict[str, list[Row]]:
    """The jobs of each user."""
    jobs: dict[str, list[Row]] = {}
    with trace.open(encoding="utf-8-sig", newline="") as file:
        for row in csv.DictReader(file):
            jobs.setdefault(row["user"], []).append(row)
    return jobs


def load(jobs: list[Row], gpus: int) -> float:
    """The GPU time of the jobs, divided by that of the lab up to the last submission."""
    times = [float(job["submit_s"]) for job in jobs]
    work = sum(float(job["duration_s"]) * int(job["gpus"]) for job in jobs)
    return work / gpus / max(1, max(times, default=0) - min(times, default=0))


def cut(traces: list[Path], folder: Path, seed: int) -> dict[int, list[Path]]:
    """Writes the labs of each size. A lab is some users of one trace, with their jobs that fit."""
    teams = {trace.stem: jobs for trace in sorted(traces) if len(jobs := read(trace)) >= USERS[0]}
    chance = random.Random(seed)
    labs: dict[int, list[Path]] = {gpus: [] for gpus in SIZES}
    for gpus, found in labs.items():
        tried = set()
        for _ in range(TRIES_MAX if teams else 0):
            name, team = chance.choice(list(teams.items()))
            users = sorted(chance.sample(sorted(team), min(len(team), chance.choice(USERS))))
            if (name, *users) in tried:
                continue
            tried.add((name, *users))
            jobs = [job for user in users for job in team[user] if int(job["gpus"]) <= gpus]
            has_users = len({job["user"] for job in jobs}) == len(users)
            if has_users and LOAD[0] <= load(jobs, gpus) <= LOAD[1]:
                found.append(folder / f"lab{len(found) + 1}-of-{name}-{gpus}.csv")
                write(found[-1], jobs)
            if len(found) == LABS_OF_EACH_SIZE:
                break
    return labs


def write(path: Path, jobs: list[Row]) -> None:
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, list(jobs[0]))
        writer.writeheader()
        writer.writerows(sorted(jobs, key=lambda job: float(job["submit_s"])))
