"""Types a command that submits a job or a service, and notes what its user is told before the start."""

import re

from files import PLACES
from jobs import Job
from machines import soon

# Each of these sentences says that the job may not see the places that it names, or any place.
WARNINGS = ("starts without", "will not see", "gets its own copy")
# The line about the upload of a project. It is not printed again while nothing changes.
RECEIPT = re.compile(r"^gpuvine: (sen(t|ding) \d|no files to send|nothing to send)", re.MULTILINE)


def new_job(lab, step):
    job = Job(step, lab.step_number, is_held=bool(step.values("--hold")))
    for value in step.values("--after"):
        condition, _, name = value.rpartition(":")
        if earlier := lab.jobs.get(name):
            job.awaited |= {earlier, *earlier.awaited}
            job.ancestors |= set() if condition else {earlier, *earlier.ancestors}
    return job


def known_options(lab, step):
    """Leaves out `--after` for a job that was refused, or is not in the plan."""
    unknown = [it for it in step.values("--after") if it.rpartition(":")[2] not in lab.jobs]
    return [word for word in step.options if word.removeprefix("--after=") not in unknown]


def program(lab, name, job):
    return ["python3", "-S", str(lab.root / "program" / name), str(lab.witnesses.folder), job.name]


def places_in(text):
    return {place for place in PLACES if re.search(rf"\b{place}\b", text)}


def note_left_out(lab, job):
    for line in job.process.stderr.splitlines():
        job.left_out |= places_in(line.partition("left out")[2])
    if RECEIPT.search(job.process.stderr):
        lab.left_out[job.machine] = set(job.left_out)
    job.left_out |= lab.left_out.get(job.machine, set())


def note_warnings(lab, job):
    for line in job.process.stderr.splitlines():
        if any(warning in line for warning in WARNINGS):
            job.warned_of |= places_in(line) or set(PLACES)
    if job.step.values("--quiet") or job.step.command == "sbatch":
        job.left_out |= lab.ignored[job.user]
    if lab.machines.is_behind():
        # With such a clock, each file here looks like an edit after the end of an earlier job.
        for earlier in job.ancestors:
            is_here = earlier.is_received and earlier.named and earlier.machine == job.machine
            if lab.witnesses.have_all("done", earlier) and not is_here:
                job.warned_of |= places_in(" ".join(earlier.actions))
    if job.is_fresh:
        job.warned_of |= job.named


def submit(lab, job, words):
    """Returns whether the job was accepted."""
    lab.machines.open(job.machine)
    lab.witnesses.prepare(job.name)
    name = words[2]
    known = {it.id for it in lab.jobs.values()}
    job.process = lab.start(job.machine, *words)

    def find_new():
        listed = lab.machines.get(job.machine, "jobs")
        return [it for it in listed if it["name"] == name and it["id"] not in known]

    if job.is_attached or job.lineage:
        soon(lambda: job.process.popen.poll() is not None or find_new(), pause=0.15)
    else:
        lab.finish(job.process)
    note_left_out(lab, job)
    if not (new := find_new()):
        lab.counts["refused"] += 1
        return False
    job.id, job.number = new[0]["id"], new[0]["number"]
    note_warnings(lab, job)
    lab.jobs[job.name] = job
    return True
