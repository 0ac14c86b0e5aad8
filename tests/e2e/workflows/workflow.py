"""Runs random graphs of steps twice in a directory and twice through a mesh, and compares both."""

import argparse
import os
import random
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from mesh import LAPTOP, SERVER, Mesh, remove_folder, until
from step import describe

STEP = (Path(__file__).parent / "step.py").read_text()
SERVERS = ["alpha", "beta", "gamma"]
FILES = [f"work/f{number}" for number in range(4)]
# Each element of an array has its own file in these series.
SERIES = ["work/a", "work/b"]
# Steps may add to these at the same time.
COMMON = {
    "journal.db": ["--out", "journal.db"],
    "wal.db": ["--out", "wal.db"],
    "live/log": ["--out-shared", "live"],
}
NOBODY = 65534


@dataclass
class Step:
    after: list
    ancestors: set
    elements: int
    actions: list = field(default_factory=list)
    options: list = field(default_factory=lambda: ["--out", "work"])


def generate(chance, common):
    """Steps whose result is the same in every order that their dependencies allow."""
    steps = []
    # The steps that have used each path, and whether they have only added to it.
    uses = {path: [] for path in [*FILES, *SERIES, *common]}
    for number in range(chance.randint(2, 5)):
        after = chance.sample(range(number), min(number, chance.choice([0, 1, 1, 1, 2, 2])))
        ancestors = {number}.union(*(steps[it].ancestors for it in after))
        step = Step(after, ancestors, chance.choice([0, 0, 3]))
        for count in range(chance.randint(2, 7)):
            path, other = chance.sample(SERIES if step.elements else FILES, 2)
            index = "%" if step.elements else ""
            name = chance.choice(
                ["create", "fill", "append", "delete", "clear", "rename", "chmod", "read", "add"]
            )
            value, needs = f"s{number}{count}", {path: False}
            if name == "add":
                path, index = chance.choice(common), ""
                name, needs = "insert" if path.endswith(".db") else "append", {path: True}
            elif name == "chmod":
                value = chance.choice(["600", "644", "700", "755"])
            elif name in ("read", "rename"):
                if name == "read" and not step.elements:
                    path = chance.choice([path, *SERIES, *common])
                value, needs = other + index, {path: False, other: False}
            if all(
                user in ancestors or adds and has_added
                for used, adds in needs.items()
                for user, has_added in uses[used]
            ):
                for used, adds in needs.items():
                    uses[used].append((number, adds))
                step.actions.append(f"{name}:{path}{index}:{value}")
                if name != "read" or path == "live/log" or chance.random() < 0.5:
                    step.options += COMMON.get(path, [])
        if chance.random() < 0.5:
            step.options += ["--node", chance.choice(SERVERS)]
        steps.append(step)
    return steps


def run_locally(mesh, steps, folder):
    for step in steps:
        for index in range(step.elements) or [""]:
            env = {"SLURM_ARRAY_TASK_ID": str(index)}
            mesh.start(["python3", "-S", "step.py", *step.actions], folder, env).output()


def run_in_mesh(mesh, steps, folder, chance):
    def wait(*jobs):
        waiting = mesh.gpuvine("wait", "-q", *jobs)
        until(f"{jobs} have ended", lambda: waiting.popen.poll() is not None, 120)
        waiting.output()

    jobs, is_closed = [], chance.random() < 0.5
    for step in steps:
        options = [*step.options, *(f"--after={jobs[it]}" for it in step.after)]
        options += [f"--array=0-{step.elements - 1}"] if step.elements else []
        options += ["--hold"] if is_closed and not jobs else []
        command = ["python3", "-S", "step.py", *step.actions]
        submit = mesh.gpuvine("submit", "-q", *options, "--", *command, folder=folder)
        jobs.append(submit.output().strip())
        assert not submit.stderr, f"the user was warned: {submit.stderr}"
        if not is_closed and chance.random() < 0.2:
            wait(jobs[-1])
    if is_closed:
        mesh.gpuvine("release", jobs[0]).output()
        time.sleep(chance.choice([0, 0, 1]) * chance.random())
        mesh.daemons["laptop"].kill()
        try:
            mesh.on("alpha", "wait", "-q", chance.choice(jobs)).popen.wait(120)
        finally:
            mesh.up("laptop", *LAPTOP)
    wait(*jobs)


def differences(local, found, path="."):
    if isinstance(local, dict) and isinstance(found, dict):
        for name in sorted({*local, *found}):
            yield from differences(local.get(name), found.get(name), f"{path}/{name}")
    elif local != found:
        yield f"{path}: {found}, but locally {local}"[:500]


def check(mesh, seed, common):
    chance = random.Random(seed)
    steps = generate(chance, common)
    folders = [mesh.root / f"{side}-{seed}" for side in ("local", "project")]
    for folder in folders:
        folder.mkdir()
        (folder / "step.py").write_text(STEP)
    try:
        for run in (1, 2):
            run_locally(mesh, steps, folders[0])
            run_in_mesh(mesh, steps, folders[1], chance)
            different = list(differences(*map(describe, folders)))
            assert not different, f"after run {run}: {different[0]}"
    except Exception as broken:  # noqa: BLE001
        story = "".join(f"\n  {it.after} {it.elements} {it.options} {it.actions}" for it in steps)
        print(f"seed {seed} FAILS in {folders[1]}: {broken}{story}", flush=True)
        return False
    print(f"seed {seed} holds", flush=True)
    return True


def check_all(root, seeds, common):
    mesh = Mesh(Path(tempfile.mkdtemp(dir=root)))
    try:
        for server in SERVERS:
            mesh.add(server, *SERVER)
        mesh.add("laptop", *LAPTOP)
        return sum(not check(mesh, seed, common) for seed in seeds)
    finally:
        mesh.stop()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", nargs="+", type=int)
    parser.add_argument("--common", default=",".join(COMMON), help="paths that steps add to")
    parser.add_argument("--at-once", default=1, type=int, help="meshes")
    arguments = parser.parse_args()
    root = tempfile.mkdtemp(prefix="workflows-", dir="/var/tmp")
    os.environ["GPUVINE_BIN"] = shutil.copy(os.environ["GPUVINE_BIN"], f"{root}/gpuvine")
    os.environ["PATH"] = "/usr/bin:/bin"
    os.umask(0o022)
    if os.getuid() == 0:
        os.chown(root, NOBODY, NOBODY)
        sys.executable = os.path.realpath(sys.executable)
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
    parts = [arguments.seeds[at :: arguments.at_once] for at in range(arguments.at_once)]
    with ThreadPoolExecutor(arguments.at_once) as pool:
        failed = sum(pool.map(lambda it: check_all(root, it, arguments.common.split(",")), parts))
    print(f"workflows: {len(arguments.seeds) - failed} passed, {failed} failed")
    if not failed:
        remove_folder(root)
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
