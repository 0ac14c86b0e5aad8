"""Commands that steer a job, and its passing of its gate."""

import waiting
from options import JOBS
from plan import SERVERS

from commands import command, job_command, one_of


def draw_unwaited(drawing):
    job = drawing.recent(*JOBS, without=drawing.earlier("wait"))
    return job and [job]


def draw_gated(drawing):
    ungated = [step.target for step in drawing.steps if "gate" not in step.actions]
    job = drawing.recent(*JOBS, without=ungated + drawing.earlier("gate", "wait"))
    return job and [job]


@job_command("gate", draw_gated, weight=3, share=1, types=())
def open_gate(lab, step, job):
    lab.say(f"{job.name} may pass its gate")
    lab.witnesses.open_gate(job.name)
    lab.settle(job, step)


@job_command("wait", draw_unwaited, weight=3, share=0.9)
@job_command("attach", one_of(*JOBS), share=0.2)
def wait(lab, step, job):
    if not waiting.bring_to_end(lab, job):
        return
    if step.machine == job.machine:
        waiting.receive(lab, job, step.command)
    else:
        lab.type_about(job, step.machine, step.command, job.handle)


@job_command("hold", draw_unwaited, share=0.3)
def hold(lab, step, job):
    job.is_held |= lab.type_about(job, step.machine, "hold", job.handle)


@job_command("release", one_of(*JOBS, "serve"), share=0.4)
def release(lab, step, job):
    waiting.release(lab, job, step.machine)
    lab.settle(job, step)


@job_command("cancel", draw_unwaited, share=0.3)
def cancel(lab, step, job):
    job.disturb("cancel")
    lab.type_about(job, step.machine, "cancel", job.handle)


@job_command("requeue", draw_gated, weight=2, share=0.3)
def requeue(lab, step, job):
    job.disturb("requeue")
    lab.type_about(job, step.machine, "requeue", job.handle + ".1" * job.is_array)


@job_command("update", one_of(*JOBS), share=0.1)
def update(lab, step, job):
    lab.type_about(job, step.machine, "update", job.handle, "--priority=5")


@command("drain", lambda it: [it.choice(SERVERS)], share=0.3, types=("drain", "undrain"))
def drain(lab, step):
    """Preemptible jobs give way, and replicas move."""
    for job in lab.jobs.values():
        job.disturb("drain")
    assert lab.type(SERVERS[0], "drain", step.target) == 0
    assert lab.type(SERVERS[0], "undrain", step.target) == 0
