"""Users type generated commands on real daemons. The same commands in a local directory judge."""

import argparse
import dataclasses
import os
import shutil
import sys
import tempfile
import textwrap
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import completeness
import episodes
import excuses
import plan
import results.drawing
import trial
from broken import DEFECTS
from commands import COMMANDS
from known_faults import KNOWN_FAULTS


def draw(seed):
    if seed >= results.FIRST_SEED:
        return results.drawing.draw(seed)
    return episodes.draw(seed, COMMANDS.values())


def plans_of(word):
    """The names and steps of a seed, of a range of seeds, or of the plan in a file."""
    first, _, last = word.partition("-")
    if not first.isdigit():
        file = Path(word)
        return [(file.name, [plan.Step.parse(line) for line in file.read_text().splitlines()])]
    seeds = range(int(first), int(last or first) + 1)
    return [(f"seed {seed}", draw(seed)) for seed in seeds]


def report(name, verdict):
    if not verdict.faults:
        return f"{name} holds ({verdict.counts['processor seconds']} s of processor time)"
    faults = "".join(f"{kind}: {details}\n" for kind, details in verdict.faults.items())
    steps = "".join(f"  {step}\n" for step in verdict.steps)
    story = textwrap.indent(verdict.story, "  ")
    body = f"{faults}files and logs: {verdict.folder}\nplan:\n{steps}commands:\n{story}"
    return f"{name} FAILS\n{textwrap.indent(body, '  ')}"


def check(name, steps, shrinks):
    verdict = trial.play(steps, keeps_failure=name not in KNOWN_FAULTS)
    if name in KNOWN_FAULTS:
        kind, description = KNOWN_FAULTS[name]
        if kind in verdict.faults:
            print(f"{name} fails as expected: {description}\n", end="", flush=True)
            return name, dataclasses.replace(verdict, faults={}, counts={"expected failures": 1})
        verdict.faults["a known fault is gone"] = "remove its row from known_faults.py"
    if verdict.faults and shrinks:
        verdict = trial.shrink(verdict)
    print(f"{report(name, verdict)}\n", end="", flush=True)
    return name, verdict


def is_noticed(defect, plans):
    """Plays the plans with a broken program, until the judge reports its defect."""
    for name, steps in plans:
        faults = trial.play(steps, keeps_failure=False, defect=defect).faults
        for kind in faults.keys() & DEFECTS[defect]:
            print(f"{defect} is noticed by {name}: {kind}: {faults[kind]}\n", end="", flush=True)
            return True
    print(f"{defect} is NOT NOTICED by {len(plans)} plans\n", end="", flush=True)
    return False


def print_excuses(verdicts):
    print(" uses  plans  excuse")
    for name in excuses.TABLE:
        uses = [verdict.excused[name] for _, verdict in verdicts if name in verdict.excused]
        if uses:
            print(f"{sum(uses):5}  {len(uses):5}  {name}")
    used = {name for _, verdict in verdicts for name in verdict.excused}
    print("unused excuses:", ", ".join(name for name in excuses.TABLE if name not in used))


def summarize(verdicts):
    counts, by_kind = Counter(), defaultdict(list)
    print_excuses(verdicts)
    for name, verdict in verdicts:
        counts.update(verdict.counts)
        for kind in verdict.faults:
            by_kind[kind].append(name.removeprefix("seed "))
    print(", ".join(f"{count:.0f} {what}" for what, count in sorted(counts.items())))
    for command in ("sync", "rerun"):
        count = sum(command in verdict.typed for _, verdict in verdicts)
        print(f"{count} of {len(verdicts)} plans have used {command}")
    for kind, names in sorted(by_kind.items()):
        print(f"{kind}: {' '.join(names)}")
    failed = sum(bool(verdict.faults) for _, verdict in verdicts)
    print(f"lab: {len(verdicts) - failed} passed, {failed} failed")
    return failed


def main():
    parser = argparse.ArgumentParser(prog="tests/e2e/run lab", description=__doc__)
    parser.add_argument("plans", nargs="*", metavar="SEED|FIRST-LAST|FILE")
    parser.add_argument("--at-once", default=3, type=int, help="meshes [default: 3]")
    parser.add_argument("--shrink", action="store_true", help="shorten each plan that fails")
    parser.add_argument(
        "--broken",
        action="append",
        choices=[*DEFECTS, "all"],
        help="give the program this defect, and pass if a plan notices it; can be repeated",
    )
    arguments = parser.parse_args()
    if os.getuid() != 0:
        sys.exit("the lab mounts small disks, which needs root: use sudo")
    try:
        plans = [it for word in arguments.plans for it in plans_of(word)]
    except (OSError, ValueError) as error:
        parser.error(f"not a seed, a range of seeds or a plan: {error}")
    with tempfile.TemporaryDirectory(prefix="lab-program-", dir="/var/tmp") as folder:
        # Each mesh links to this copy, which a build does not replace.
        program = os.environ["GPUVINE_BIN"] = shutil.copy(os.environ["GPUVINE_BIN"], folder)
        problems = list(completeness.problems(program))
        print(*problems, sep="\n", end="\n" * bool(problems))
        with ThreadPoolExecutor(arguments.at_once) as pool:
            if arguments.broken:
                defects = DEFECTS if "all" in arguments.broken else arguments.broken
                noticed = list(pool.map(lambda defect: is_noticed(defect, plans), defects))
                sys.exit(not all(noticed))
            verdicts = list(pool.map(lambda it: check(*it, arguments.shrink), plans))
    sys.exit(bool(summarize(verdicts) or problems))


main()
