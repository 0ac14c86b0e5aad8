"""Commands that only look. Reading a job's output may let its node remove that output."""

import excuses
from options import JOBS

from commands import command, job_command, one_of

OF_A_JOB = ("logs", "ls", "show", "why")
OF_THE_MESH = ("audit", "disk", "events", "gpus", "jobs", "nodes", "services", "status", "usage")


@job_command("look", one_of(*JOBS, "serve", words=lambda it: [it.choice(OF_A_JOB)]), types=OF_A_JOB)
def look(lab, step, job):
    for name in step.actions:
        lab.type_about(job, step.machine, name, job.handle)


@command("list", lambda it: [it.choice(OF_THE_MESH)], share=0.3, types=OF_THE_MESH)
def list_all(lab, step):
    if lab.type(step.machine, step.target):
        lab.fault(excuses.COMMAND, step.target)
