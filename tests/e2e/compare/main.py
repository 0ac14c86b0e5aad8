"""Plays generated plans with a released program and with this one, and compares what happens."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from allowed import ALLOWED, Case, rows_of_changelog
from differences import Record, differences
from mesh import remove_folder
from plans import Plan

ISOLATED = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
# The shell stays as the first process, which has to reap orphans. Changes of /etc and /run stay in
# the namespace, and so does a crontab of `gpuvine start`.
SETUP = """ip link set lo up && mount -t tmpfs run /run && mount -t tmpfs spool /var/spool &&
mkdir /run/etc /run/work && mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work \
etc /etc && "$@"; exit"""


def play(folder: Path, seed: int, released: Path, program: Path) -> Record:
    folder.mkdir()
    # A first `gpuvine start` locks its program, so plans that shared one would wait for each other.
    copies = {it: shutil.copy(it, folder / f"copy-of-{it.name}") for it in {released, program}}
    player = [sys.executable, Path(__file__).with_name("player.py"), folder, str(seed)]
    limited = ["timeout", "--signal=KILL", "900", *ISOLATED, "sh", "-c", SETUP, "sh"]
    ended = subprocess.run(
        [*limited, *player, copies[released], copies[program]],
        capture_output=True,
        text=True,
        check=False,
    )
    for copy in [*folder.glob("**/bin/gpuvine*"), *copies.values()]:
        remove_folder(copy) if copy.is_dir() else copy.unlink()
    if ended.returncode:
        raise RuntimeError(f"the plan cannot be played in {folder}: {ended.stderr[-1500:]}")
    return json.loads((folder / "record").read_text())


def compare(seed: int, released: Path, program: Path) -> tuple[bool, set[str]]:
    """Prints the differences outside the table. Returns whether there are none, and the rows used."""
    plan, faults, rows = Plan(seed), [], set()
    folder = Path(tempfile.mkdtemp(prefix=f"compare-{seed}-", dir="/var/tmp"))
    folder.chmod(0o755)
    try:
        old = play(folder / "old", seed, released, released)
        new = play(folder / "new", seed, released, program)
    except RuntimeError as error:
        print(f"seed {seed} FAILS: {error}\n", end="", flush=True)
        return False, rows
    for difference in differences(plan, old, new):
        case = Case(plan, difference)
        if row := next((row for row, rule in ALLOWED.items() if rule(case)), None):
            rows.add(row)
        else:
            faults.append(difference)

    lines = [f"seed {seed} holds"]
    if faults:
        lines = [f"seed {seed} FAILS ({plan.mode}, auto: {plan.is_auto}); logs: {folder}"]
        for number, step in enumerate(plan.steps[: faults[-1].step + 1]):
            early = "" if step.typed_after is None else f", typed after {step.typed_after} s"
            lines.append(f"  $ {step.line}  # answer: {step.answer}{early}")
            lines += [f"      {it}" for it in faults if it.step == number]
    elif not os.getenv("KEEP"):
        remove_folder(folder)
    print("".join(f"{line}\n" for line in lines), end="", flush=True)
    return not faults, rows


def seeds_of(word: str) -> range:
    first, _, last = word.partition("-")
    return range(int(first), int(last or first) + 1)


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/e2e/run compare", description=__doc__)
    parser.add_argument("seeds", nargs="+", type=seeds_of, metavar="SEED|FIRST-LAST")
    parser.add_argument("--at-once", default=4, type=int, help="plans [default: 4]")
    parser.add_argument("--strict", action="store_true", help="allow no difference")
    arguments = parser.parse_args()
    if os.getuid() != 0:
        sys.exit("the comparison makes namespaces, which needs root: use sudo")
    if missing := ALLOWED.keys() - rows_of_changelog():
        sys.exit(f"allowed.py has rules without a row in CHANGELOG.md: {sorted(missing)}")
    if arguments.strict:
        ALLOWED.clear()
    seeds = [seed for seeds in arguments.seeds for seed in seeds]
    with tempfile.TemporaryDirectory(prefix="compare-programs-", dir="/var/tmp") as folder:
        # A build does not replace these copies.
        released = shutil.copy(os.environ["GPUVINE_OLD_BIN"], Path(folder, "released"))
        program = shutil.copy(os.environ["GPUVINE_BIN"], Path(folder, "program"))
        with ThreadPoolExecutor(arguments.at_once) as pool:
            verdicts = list(pool.map(lambda seed: compare(seed, released, program), seeds))
    for row, count in Counter(row for _, rows in verdicts for row in rows).most_common():
        print(f"{count:4} plans differ as the row '{row}' allows")
    passed = sum(holds for holds, _ in verdicts)
    print(f"compare: {passed} passed, {len(seeds) - passed} failed")
    sys.exit(passed < len(seeds))


main()
