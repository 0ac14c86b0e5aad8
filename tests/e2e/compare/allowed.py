"""The allowed differences, each under the subject of its row in the table of CHANGELOG.md.

A rule finds its cause in the plan. It reads a difference only to see what the difference is about.
"""

import re
from collections.abc import Callable
from pathlib import Path

from differences import Difference
from plans import CREDENTIALS, DATA, Job, Plan, Step

CHANGELOG = Path(__file__).parents[3] / "CHANGELOG.md"
# A question waits for 30 s, and a busy machine adds some.
QUESTION_SECONDS = 40


def rows_of_changelog() -> set[str]:
    """The subjects in the newest "Check before you upgrade", which must be one table."""
    section = CHANGELOG.read_text().split("### Check before you upgrade")[1].split("\n#")[0]
    lines = section.strip().splitlines()
    assert all(line.startswith("|") for line in lines), f"{CHANGELOG} has more than the table"
    return {line.split("|")[1].strip() for line in lines}


class Case:
    """A difference, and the plan up to its step."""

    def __init__(self, plan: Plan, difference: Difference) -> None:
        self.plan, self.difference, self.kind = plan, difference, difference.kind
        self.steps = plan.steps[: difference.step + 1]
        self.step = self.steps[-1]
        self.jobs = [step.job for step in self.steps if step.job]
        self.has_terminal = plan.mode != "no terminal"
        self.has_yes = self.has_terminal and self.step.answer == "y"
        self.has_additions = self.has_yes or plan.is_auto
        self.line = str(difference.old or difference.new) if self.kind == "output" else ""
        # The file that differs, or that a job lists or reads.
        seen = re.match(r"(?:sees|reads) (\S+)", self.line)
        self.path = seen[1] if seen else difference.path if self.kind == "file" else ""
        self.is_lost, self.is_gained = difference.new is None, difference.old is None

    def is_about_results(self, jobs: list[Job], names: str = r"last.*|j\d+\.txt.*") -> bool:
        """Whether it is about such results in the folders of these jobs, or is a summary of them."""
        folders = {job.folder for job in jobs}
        if self.path:
            path = Path(self.path)
            return path.parent.name in folders and bool(re.fullmatch(names, path.name))
        named = re.findall(r"\bj\d+\b", f"{self.step.line} {self.difference.path}")
        is_summary = re.match(r"received |nothing to copy|no results|left on", self.line) or (
            self.kind == "field"
            and re.search(r"[._](results|download|new_files)", self.difference.path)
        )
        return bool(is_summary) and any(
            it.name in named and it.folder in folders for it in self.jobs
        )

    def is_about_additions(self) -> bool:
        """Whether it is about what a yes gives to a job."""
        return self.path in DATA or self.is_variable() or self.is_about_results(self.jobs)

    def waits_for_an_answer(self) -> bool:
        """Whether a submission has taken as long as one question that its user ignores."""
        old, new = self.difference.old, self.difference.new
        submits = self.step.job is not None or self.step.line.startswith("gpuvine submit")
        may_ask = self.has_terminal and not self.plan.is_auto and submits
        is_short = isinstance(old, int) and isinstance(new, int) and new - old <= QUESTION_SECONDS
        return self.kind == "seconds" and may_ask and self.step.answer is None and is_short

    def is_variable(self) -> bool:
        name = self.line.partition("=")[0]
        return (
            name in self.plan.exported and name in self.plan.named_variables and "KEY" not in name
        )

    def without_out(self, folder: str | None = None) -> list[Job]:
        return [it for it in self.jobs if "--out" not in it.options and folder in (None, it.folder)]


def replaced_results(case: Case) -> bool:
    written = [job.folder for job in case.jobs]
    again = [it for n, it in enumerate(case.jobs) if it.folder in written[:n]]
    later = [job for job in again if job in case.without_out()]
    is_rerun = len({job.name for job in case.jobs}) < len(case.jobs)
    return case.is_about_results(later, r"last.*|j\d+\.txt\.job-ID" if is_rerun else "last.*")


def results_in_dist(case: Case) -> bool:
    jobs = case.without_out("dist")
    if case.waits_for_an_answer():
        return any(job is not case.step.job for job in jobs)
    return case.is_about_results(jobs)


def scope_of_a_yes(case: Case) -> bool:
    is_new = case.path not in case.plan.files and case.path not in case.plan.named_paths
    return case.has_yes and not case.plan.is_auto and case.is_lost and case.path in DATA and is_new


def named_paths(case: Case) -> bool:
    is_named = case.path in case.plan.named_paths and case.path.startswith(("../", "local."))
    return case.has_additions and case.is_gained and is_named


def credentials(case: Case) -> bool:
    return case.has_additions and case.is_lost and case.path in CREDENTIALS


def exported_variables(case: Case) -> bool:
    if case.waits_for_an_answer():
        return any(name in case.plan.exported for name in case.plan.named_variables)
    if case.difference.path.endswith(".hint"):
        lacked = case.plan.exported.keys() & case.plan.named_variables
        return any(f"exported {name}," in str(case.difference.new) for name in lacked)
    return case.has_additions and case.is_variable()


def other_programs(case: Case) -> bool:
    uses_make = any(job.program.startswith("make") for job in case.jobs)
    is_kept = not (case.is_lost and case.path in DATA)
    if case.waits_for_an_answer():
        return uses_make
    return case.has_additions and uses_make and case.is_about_additions() and is_kept


def where_questions_are_asked(case: Case) -> bool:
    if case.kind == "end":
        return case.difference.old == "is swallowed" and case.difference.new == "ends"
    is_captured = any("captured" in step.traits for step in case.steps)
    return case.has_yes and not case.plan.is_auto and is_captured and case.is_about_additions()


def unanswered_questions(case: Case) -> bool:
    def is_missed(step: Step, following: Step) -> bool:
        return bool(step.job) and (step.answer is None or following.typed_after is not None)

    if case.kind == "end":
        return case.has_terminal and "may ask" in case.step.traits and case.difference.new == "ends"
    if case.waits_for_an_answer():
        return any(map(is_missed, case.steps[:-1], case.steps[1:]))
    has_missed = any(map(is_missed, case.steps, case.plan.steps[1:]))
    return case.has_yes and not case.plan.is_auto and has_missed and case.is_about_additions()


def expiry(case: Case) -> bool:
    is_overdue = "undelivered" in case.plan.settings and case.plan.days_away > 30
    away = [it.job for it in case.steps if it.job and "away" in it.traits]
    shared = [job for job in away if job.folder == "shared"]
    return (
        is_overdue
        and bool(shared)
        and ("away" in case.step.traits or case.is_about_results(shared))
    )


def blocked_ports(case: Case) -> bool:
    is_blocked = case.plan.has_firewall and "several nodes" in case.step.traits
    return is_blocked and case.kind == "end" and case.difference.new == "ends"


def unknown_jobs(case: Case) -> bool:
    """The exit code of `wait` stays 1, and the next line finds the result."""
    is_wait = case.step.line.startswith("gpuvine")
    return "unknown job" in case.step.traits and (
        case.is_gained if is_wait or case.kind == "output" else case.difference.new == 0
    )


def idle_gpus(case: Case) -> bool:
    difference = case.difference
    return difference.path.endswith(".utilization") and (difference.old, difference.new) == (
        "null",
        "0",
    )


def old_torch(case: Case) -> bool:
    is_refused = (
        "2.4" in case.plan.files.get("requirements.txt", "") and "5090" in case.plan.gpus[0]
    )
    return is_refused and "UV_TORCH_BACKEND=cpu" in str(case.difference.new)


ALLOWED: dict[str, Callable[[Case], bool]] = {
    "replaced results": replaced_results,
    "results in `dist/`": results_in_dist,
    "written data": lambda case: (
        case.has_additions and case.is_about_results(case.without_out("data"))
    ),
    "scope of a yes": scope_of_a_yes,
    "named paths": named_paths,
    "credentials": credentials,
    "exported variables": exported_variables,
    "other programs": other_programs,
    "where questions are asked": where_questions_are_asked,
    "unanswered questions": unanswered_questions,
    "expiry": expiry,
    "unknown jobs": unknown_jobs,
    "blocked ports": blocked_ports,
    "piped secrets": lambda case: "outer spaces" in case.step.traits and case.kind == "output",
    "idle GPUs": idle_gpus,
    "old torch": old_torch,
}
