"""Decides whether gpuvine's result equals Slurm's, and whether the user was told if not."""

import re
from typing import NamedTuple

from .facts import UNSET, Facts, Observation
from .options import LAYOUT, OPTIONS
from .script import STEPS, Part, Script

# From best to worst.
VERDICTS = ["equal", "warned", "refused", "SILENT"]
# Notes that do not depend on the options of a script.
GENERIC = re.compile(
    r"no node sees|a copy of the project|may not work there|not enforced|runs on"
    r"|what -e names|^gpuvine: (waiting for the nodes|copying|its results"
    r"|job \w+ accepted|sent|received|nothing to send|no results|the job starts with)"
)
# Warnings that Slurm would place a job differently. All facts of its layout depend on that.
OTHER_LAYOUT = re.compile(r"^gpuvine: .*Slurm (would fill the first node|\w+ take \w+ nodes)")
# With this variable, a script gives --cpus-per-task to each step.
CPUS_OF_STEPS = "SRUN_CPUS_PER_TASK"


class Difference(NamedTuple):
    verdict: str
    # The same for differences that probably need the same fix.
    cause: str
    fact: str
    slurm: str
    ours: str


def as_in_run(name: str, value: str) -> str:
    """A fact without the differences in the table of docs/slurm.md."""
    if name.endswith("NODELIST"):
        return value.replace("n[0-1]", "n0,n1")
    if name.endswith("exit") and value in ("1", "2", "13", "126", "127", "255"):
        return "error of srun"
    if name == "TimeLimit" and re.fullmatch(r"\d+:\d+:\d+", value):
        hours, minutes, seconds = map(int, value.split(":"))
        return f"{60 * hours + minutes + (seconds > 0)} minutes"
    return value


def as_promised(script: Script, way: str, facts: Facts) -> Facts:
    """Removes the differences between the ways that releases have promised."""
    facts, options = dict(facts), script.options()
    if way != "in-place" and "FROM_SHELL" not in script.text:
        facts = {name: value for name, value in facts.items() if "FROM_SHELL" not in name}
    for step in STEPS:
        # For PyTorch, each process of a step is told how many there are on its node.
        if any(facts.get(f"{step} SLURM_{it}") != "1" for it in ("NTASKS", "JOB_NUM_NODES")):
            facts.pop(f"{step} SLURM_NTASKS_PER_NODE", None)
    if way == "run" and "terminal" in facts:
        facts = {name: as_in_run(name, value) for name, value in facts.items()}
        usual = [name for name in facts if re.fullmatch(r"file (logs/)?slurm-JOB.*", name)]
        lines = [line for name in [*usual, "terminal"] for line in facts.pop(name).splitlines()]
        facts["file (terminal)"] = "" if "array" in options else "\n".join(sorted(lines))
        if "chdir" in options:
            steps_write = any(
                it.option in ("output", "error") and it.place in STEPS for it in script.parts
            )
            stays = "file" if steps_write else "result-"
            facts = {name: value for name, value in facts.items() if stays not in name}
    return facts


def differing(slurm: Facts, ours: Facts) -> list[str]:
    """The facts that differ, without those that follow from a process that is missing or failed."""
    names = [name for name in slurm | ours if slurm.get(name) != ours.get(name)]
    for first in ("accepted", "batch processes"):
        if first in names:
            return [first]
    for index, step in enumerate(STEPS):
        for fact in (f"{step} exit", f"{step} processes"):
            if fact in names:
                return [it for it in names if it.startswith(("batch", *STEPS[:index]))] + [fact]
    return names


def is_named(part: Part, message: str) -> bool:
    letter = OPTIONS[part.option].letter
    typed = re.findall(rf"--[\w-]+|{CPUS_OF_STEPS}", part.text)[:1]
    spellings = [f"--{part.option}", *typed, *([f"-{letter}"] if letter else [])]
    return bool(re.search(rf"(?<![\w-])({'|'.join(spellings)})(?![a-zA-Z-])", message))


def explains(part: Part, fact: str) -> bool:
    place = fact.split()[0]
    if place in ("batch", *STEPS) and part.place not in ("batch", place):
        return False
    is_default = (part.option, part.value) == ("partition", "all")
    affects = "" if is_default else OPTIONS[part.option].affects
    return part.option.upper().replace("-", "_") in fact or bool(
        affects and re.search(affects, fact)
    )


def errors(observation: Observation) -> list[str]:
    """The lines that can be the reason of a failure."""
    lines = [it for it in observation.messages if not GENERIC.search(it) and "ignored" not in it]
    lines = [it for it in lines if not re.search("Exited with|lacks support|Warning", it)]
    reasons = [it for it in lines if re.search("error|fatal|rejected|^srun:|^sbatch:", it)]
    return reasons + [it for it in lines if it.startswith("hint:")] if reasons else lines


def is_refused(step: str, slurm: Observation) -> bool:
    has_failed = f"{step} exit" in slurm.facts and f"{step} processes" not in slurm.facts
    return has_failed and bool(re.search("Unable to create|exclusive|Invalid", str(slurm.messages)))


def gist(lines: list[str]) -> str:
    line = re.sub(r"^(\w+: )+|job.sh:? (line \d+: )?|\b[0-9a-z]{12} ", "", "".join(lines[:1]))
    return re.sub(r"\d+", "N", line)[:90]


def judge(script: Script, fact: str, slurm: Observation, ours: Observation) -> Difference:
    expected, found = slurm.facts.get(fact, UNSET), ours.facts.get(fact, UNSET)
    subject = "file" if fact.startswith("file") else re.sub(r"^step\d", "step", fact)
    parts = [part for part in script.parts if part.option]
    if CPUS_OF_STEPS in script.text:
        parts += [Part(step, CPUS_OF_STEPS, "cpus-per-task") for step in STEPS]
    notes = [line for line in ours.messages if not GENERIC.search(line)]
    if subject != "file":
        notes = [line for line in notes if "has its own copy" not in line]
    # The command of a step that Slurm starts may fail, too.
    has_started = expected == UNSET or (
        found != UNSET
        and any("Exited with" in line for line in slurm.messages)
        and any(line.startswith("srun: error: -") for line in ours.messages)
    )
    if found == "no" and fact == "accepted" or subject == "step exit" and has_started:
        told, notes = "refused", errors(ours)
        parts = [part for part in parts if part.place in ("batch", fact.split()[0])]
        cause = f"only gpuvine fails: {gist(notes)}"
    elif (expected == "no" and fact == "accepted") or (
        subject == "step exit" and (found == UNSET or is_refused(fact.split()[0], slurm))
    ):
        told, reason = "warned", " ".join(errors(slurm)).replace("error:", "")
        parts = [
            it for it in parts if it.option.rstrip("s") in reason.lower() or explains(it, fact)
        ]
        announced = " ".join(line for line in notes if "Slurm would refuse" in line)
        parts += [it for it in script.parts if it.option and is_named(it, announced)]
        cause = f"only Slurm fails: {gist(errors(slurm))}"
    else:
        layout = " ".join(filter(OTHER_LAYOUT.search, notes)) if re.search(LAYOUT, fact) else ""
        told, parts = "warned", [it for it in parts if explains(it, fact) or is_named(it, layout)]
        kind = "is missing" if found == UNSET else "is extra" if expected == UNSET else "differs"
        cause = f"{subject} {kind}"
    is_told = any(is_named(part, line) for part in parts for line in notes)
    return Difference(told if is_told else "SILENT", cause, fact, expected, found)


def compare(script: Script, way: str, slurm: Observation, ours: Observation) -> list[Difference]:
    slurm, ours = (it._replace(facts=as_promised(script, way, it.facts)) for it in (slurm, ours))
    return [judge(script, fact, slurm, ours) for fact in differing(slurm.facts, ours.facts)]


class Trial(NamedTuple):
    script: Script
    way: str
    slurm: Observation
    ours: Observation
    differences: list[Difference]

    @classmethod
    def of(cls, script: Script, way: str, slurm: Observation, ours: Observation) -> "Trial":
        return cls(script, way, slurm, ours, compare(script, way, slurm, ours))

    @property
    def verdict(self) -> str:
        return max((it.verdict for it in self.differences), key=VERDICTS.index, default="equal")

    @property
    def causes(self) -> dict[str, Difference]:
        return {f"{it.verdict}: {it.cause}": it for it in self.differences}
