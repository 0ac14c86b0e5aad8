"""Draws a plan from a seed: a mesh, a project, and the lines that its user types."""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVar

T = TypeVar("T")

TOKEN = "hf_" + "QzKxWvRtYp" * 3 + "LmNb"
# The files that git ignores in a project, and one file outside of the project.
DATA = {
    "data/train.csv": "1,2\n",
    "notes/people.csv": "ada,1\n",
    "local.yaml": "rate: 1\n",
    "../datasets/test.csv": "3,4\n",
}
CREDENTIALS = {
    "data/login.json": '{"clientSecret": "x8Kq2LmZ7pRt4VwY9bNc"}\n',
    "data/session.txt": "a line of a log\n" * 5000 + f"token {TOKEN}\n",
    "data/token.txt": f"{TOKEN}\n",
}
VARIABLES = {"RATE": "3e-5", "RUN_GROUP": "second", "WANDB_API_KEY": "0123456789abcdef" * 2}
PROGRAMS = ["sh work.sh", "./work.sh", "python3 work.py", "make -s"]

# Each program lists its files, prints the inputs that it names, and appends its name to a result.
SHELL_PROGRAM = """#!/bin/sh
find . -type f ! -path './.*' ! -name 'work.*' | sort | while read -r file; do
    echo "sees ${file#./} $(head -c 40 "$file" | tr '\\n' ' ')"
done
%s
sleep "$4"
mkdir -p "$2" && echo "$1" >>"$2/last" && echo "$1" >"$2/$1.txt"
exit "$3"
"""
PYTHON_PROGRAM = """import os, pathlib, sys, time
name, folder, code, seconds = sys.argv[1:]
for file in sorted(pathlib.Path().rglob("*")):
    if file.is_file() and not str(file).startswith((".", "work")):
        print("sees", file, *file.read_text()[:40].split())
%s
time.sleep(int(seconds))
os.makedirs(folder, exist_ok=True)
for file, mode in (("last", "a"), (name + ".txt", "w")):
    with open(os.path.join(folder, file), mode) as result:
        print(name, file=result)
sys.exit(int(code))
"""


@dataclass
class Job:
    name: str
    program: str
    folder: str
    options: str
    code: int


@dataclass
class Step:
    # A line for the shell. A line that begins with @ names a method of the player.
    line: str
    # Facts on which an allowed difference can depend.
    traits: set[str] = field(default_factory=set)
    # The job that this line submits.
    job: Job | None = None
    # The line is typed so many seconds after the previous line, even if that has not ended.
    typed_after: float | None = None
    # What the user types if a question appears.
    answer: str | None = None
    # No job is active after this step, so the files can be compared.
    is_settled: bool = False


class Plan:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        # Typed into an interactive shell, as a script in a terminal, or without a terminal.
        self.mode = self.pick("typed", "typed", "script", "no terminal")
        self.is_auto = self.chance(0.25)
        self.gpus = [self.pick("A100-80G", "RTX5090-32G")] * self.pick(1, 1, 2)
        self.has_firewall = self.chance(0.5)
        self.settings = self.pick("", 'keep_for = "1d"\n', *['keep_undelivered_for = "30d"\n'] * 2)
        self.days_away = self.pick(2, 60, 60) if self.chance(0.25) else 0
        self.exported = self.some(VARIABLES)
        self.named_variables = list(self.some(VARIABLES))
        self.named_paths = list(self.some(DATA))
        self.files = self.some(DATA) | self.some(CREDENTIALS, 0.2) | self.code()
        self.jobs: list[Job] = []
        self.steps: list[Step] = []

        self.block(self.pick(attached, detached))
        if self.days_away:
            self.block(away)
        for _ in range(self.random.randint(4, 7)):
            self.block(self.random.choices(list(BLOCKS), list(BLOCKS.values()))[0])
        # The user is away at first, and gives the same answer from some step on.
        answer = self.pick("y", "y", "n", None) if self.mode == "typed" else self.pick("y", None)
        for step in self.steps[self.pick(0, 0, 2) :]:
            step.answer = answer

    def pick(self, *values: T) -> T:
        return self.random.choice(values)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, values: dict[str, str], probability: float = 0.6) -> dict[str, str]:
        return {key: value for key, value in values.items() if self.chance(probability)}

    def code(self) -> dict[str, str]:
        shell = [f'echo "{it}=${{{it}:-default}}"' for it in self.named_variables]
        shell += [f'[ ! -e {it} ] || echo "reads {it}"' for it in self.named_paths]
        python = [f'print("{it}=" + os.getenv("{it}", "default"))' for it in self.named_variables]
        python += [f'if os.path.exists("{it}"): print("reads {it}")' for it in self.named_paths]
        listed = {"requirements.txt": f"torch=={self.pick('2.4.0', '2.9.0')}\n"}
        return self.some(listed, 0.2) | {
            ".gitignore": "data/\nnotes/\nlocal.yaml\n" + self.pick("", "runs/\n"),
            "work.sh": SHELL_PROGRAM % "\n".join(shell),
            "work.py": PYTHON_PROGRAM % "\n".join(python),
            "Makefile": "all:\n\t@sh work.sh $(WORDS)\n",
        }

    def block(self, draw: Callable[["Plan"], None]) -> None:
        draw(self)
        self.steps[-1].is_settled = True

    def add(self, line: str, *traits: str, job: Job | None = None) -> None:
        self.steps.append(Step(line, set(traits), job))

    def type_early(self) -> None:
        """Perhaps the user pastes the last line, or types it while the line before it runs."""
        if self.mode == "typed":
            self.steps[-1].typed_after = self.pick(None, 0, 5)

    def submit(self, form: str, *traits: str, options: str = "", seconds: int = 0) -> Job:
        """Adds a line in which `form` has %s for the options and the command of a new job."""
        name, folder = f"j{len(self.jobs) + 1}", self.pick("runs", "runs", "runs", "dist", "data")
        options += self.pick("", "", "", f" --out {folder}", f" --out {folder}", " -e RATE=1")
        if "--out" not in options and self.chance(0.7 if "away" in traits else 0.1):
            folder, options = "shared", f"{options} --out-shared shared"
        job = Job(name, self.pick(*PROGRAMS), folder, options, self.pick(0, 0, 0, 3))
        words = f"{name} {folder} {job.code} {seconds}"
        words = f"WORDS='{words}'" if job.program == "make -s" else words
        self.add(form % f"--name {name}{options} -- {job.program} {words}", *traits, job=job)
        self.jobs.append(job)
        return job

    def earlier(self) -> Job:
        return self.pick(*self.jobs)


def attached(plan: Plan) -> None:
    form, *traits = plan.pick(
        ("gpuvine run %s",),
        ("gpuvine run %s",),
        ("gpuvine run -q %s",),
        ("gpuvine run %s | cat", "captured"),
        ("echo input | gpuvine run %s",),
        ("gpuvine run %s </dev/null & wait $!",),
    )
    plan.submit(form, *traits)


def detached(plan: Plan) -> None:
    form, *traits = plan.pick(
        ("gpuvine submit %s",),
        ("gpuvine submit %s",),
        ("gpuvine submit %s >/dev/null", "captured"),
        ("gpuvine submit %s & wait $!",),
        ('job=$(gpuvine submit %s) && echo "$job"', "captured"),
    )
    job = plan.submit(form, *traits, seconds=plan.pick(0, 3))
    names = job.name
    if plan.chance(0.4):
        names += " " + plan.submit("gpuvine submit %s", options=f" --after any:{job.name}").name
        plan.type_early()
    if plan.chance(0.3):
        plan.add(f"gpuvine wait {names} unknown", "unknown job")
        plan.add(f"cat {job.folder}/{job.name}.txt", "unknown job")
    plan.add(f"gpuvine wait {plan.pick('', '-q ')}{names}")
    plan.type_early()
    plan.add(f"gpuvine logs {job.name}")


def interrupted(plan: Plan) -> None:
    """Changes a job that runs."""
    name = f"long{len(plan.steps)}"
    plan.add(f"gpuvine submit --name {name} -- sh -c 'echo started; exec sleep 600'")
    plan.add(f"@until_started {name}")
    ending = plan.pick(f"cancel {name}", "cancel --all --yes", *[f"update {name} --time 2s"] * 2)
    plan.add(f"gpuvine {ending}", *["may ask"] * ending.startswith("update"))
    plan.add(f"gpuvine cancel {name} >/dev/null 2>&1; gpuvine wait {name} >/dev/null; true")


def repeated(plan: Plan) -> None:
    job = plan.earlier()
    plan.add(f"gpuvine rerun {job.name}", job=job)


def fetched(plan: Plan) -> None:
    job, copy = plan.earlier(), f"../copy{len(plan.steps)}"
    command = plan.pick(
        f"pull {job.name}",
        f"pull --all {job.name} --to {copy}",
        f"cp {job.name}:{job.folder}/{job.name}.txt {copy}",
        f"logs --tail 2 {job.name}",
        "clean --yes",
        "clean",
    )
    plan.add(f"gpuvine {command}", command.split()[0])


def viewed(plan: Plan) -> None:
    name = plan.earlier().name
    view = plan.pick("jobs", "nodes", "gpus", "status", f"show {name}", f"wait {name}")
    # The GPU of the last job is free a moment after that job has ended.
    plan.add(f"sleep 3; gpuvine --json {view} | cat", "json")


def edited(plan: Plan) -> None:
    path = plan.pick(*DATA, "runs/last")
    plan.add(f"mkdir -p $(dirname {path}) && echo edited >>{path}", f"edits {path}")


def secret(plan: Plan) -> None:
    value = plan.pick("plain", "two words\\n", "  padded \\n")
    traits = ["outer spaces"] * value.startswith(" ")
    plan.add(f"printf '{value}' | gpuvine secret set PHRASE")
    # The dots keep the value from being masked in the output.
    command = """sh -c 'echo "phrase [$PHRASE]" | sed "s/./&./g"'"""
    plan.add(f"gpuvine run --no-upload -e PHRASE -- {command}", *traits)
    plan.add("gpuvine secret list; gpuvine secret remove PHRASE")


def spread(plan: Plan) -> None:
    """Runs one command on all servers, or as an array."""
    if len(plan.gpus) > 1:
        plan.add("gpuvine run -N 2 --no-upload -- echo hello", "several nodes")
    else:
        name = f"array{len(plan.steps)}"
        plan.add(f"gpuvine submit --name {name} --array 0-1 --no-upload -- echo hello")
        plan.add(f"gpuvine wait -q {name} && gpuvine logs {name}.1")


def new_machine(plan: Plan) -> None:
    machine = f"{plan.pick('with', 'without')}_namespaces"
    daemon = f"{machine} gpuvine --dir node{len(plan.steps)}"
    options = "--name guest --gpus sim:1xA100-80G --no-mdns --listen /ip4/127.0.0.1/udp/0/quic-v1"
    plan.add(f"{daemon} start --new {options}", *["may ask"] * machine.startswith("without"))
    plan.add(f"{daemon} leave")


def away(plan: Plan) -> None:
    """The laptop is off while a job ends. Days later, all machines start with the new program."""
    job = plan.submit("gpuvine submit %s", "away", seconds=5)
    plan.add(f"@upgrade_after {job.name}")
    plan.add(f"gpuvine wait {job.name}", "away")


BLOCKS = {attached: 6, detached: 4, interrupted: 2, repeated: 1, fetched: 3, viewed: 3, edited: 2}
BLOCKS |= {secret: 1, spread: 1.5, new_machine: 1.5}
