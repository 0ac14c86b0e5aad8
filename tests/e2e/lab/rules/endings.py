"""A job runs once, and ends as its program does. A service runs until it is stopped or replaced."""

from collections import Counter

import excuses
from machines import GPUS


def gpus_of(job):
    return int("".join(job.step.values("--gpus")) or 1) * len(job.indexes)


def restarts_allowed(lab, job):
    """How often the plan lets each element of a job start again."""
    allowed = job.disturbances["requeue"]
    has_failed = "fail" in job.actions or lab.witnesses.events("floods", job.name)
    if job.step.values("--retries") and has_failed:
        allowed += 1
    if job.step.values("--restart-on"):
        allowed += job.disturbances["days"]
    if job.step.values("--preemptible"):
        allowed += job.disturbances["drain"]
        if sum(map(gpus_of, lab.jobs.values())) > GPUS:
            allowed += 1
    return allowed


def check_runs(lab, job):
    starts = Counter(event["index"] for event in lab.witnesses.events("started", job.name))
    runs = max(starts.values(), default=0)
    if runs > 1 and not excuses.allow(lab, "run again", runs <= 1 + restarts_allowed(lab, job)):
        lab.fault("a job has run twice", f"{job} has started {runs} times")


def check(lab):
    for job in lab.jobs.values():
        if not job.lineage:
            lab.counts[f"jobs {job.state}"] += 1
            check_runs(lab, job)

        if job.state != "succeeded" or job.lineage:
            excuses.demand(lab, excuses.ENDING, job, f"{job.state}: {job.reason}")
        elif "fail" in job.actions:
            lab.fault("a failure counts as a success", job.name)
        elif not lab.witnesses.have_all("done", job):
            lab.fault("a job has succeeded without its work", job.name)
