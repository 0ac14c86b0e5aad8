"""What happens to the machines of jobs that last: lids, batteries, `detach`, and retired servers."""

import signal

import waiting
from excuses import allow
from machines import soon
from plan import SERVERS

from commands import command, job_command
from commands.world import cut_power

# The exit code of a `run` whose job was detached.
CONTINUES = 75


def until_handed_over(lab, job):
    """Returns whether a server has taken the job of a `run` that is still there."""

    def has_run():
        return job.is_attached and job.process.popen.poll() is None

    soon(lambda: not has_run() or lab.is_handed_over(job), pause=0.2)
    if has_run() and not lab.is_handed_over(job):
        lab.fault("a job is not handed over", job.process.stderr)
    return has_run()


@job_command("lid", None, types=())
def close_lid(lab, step, job):
    """All processes of the laptop stand still while the job goes on. That excuses nothing."""
    if until_handed_over(lab, job):
        is_free = not lab.is_blocked(job)
        lab.say(f"{job.machine} sleeps, and {job.name} may pass its gate")
        lab.counts["closed lids"] += 1
        lab.machines.signal_all(job.machine, signal.SIGSTOP)
        lab.witnesses.open_gate(job.name)
        soon(lambda: lab.witnesses.have_all("done", job), patience=10 * is_free)
        lab.machines.signal_all(job.machine, signal.SIGCONT)
        lab.machines.until_connected(job.machine)
        lab.settle(job, step)


@job_command("battery", None, types=())
def empty_battery(lab, step, job):
    if until_handed_over(lab, job):
        lab.counts["empty batteries"] += 1
        cut_power(lab, step, job)


@job_command("detach", None)
def detach(lab, step, job):
    is_there = job.is_attached and job.process.popen.poll() is None
    if is_there and lab.type_about(job, job.machine, "detach", job.handle):
        lab.counts["detached jobs"] += 1
        job.has_no_window = True
        if (code := lab.finish(job.process)) != CONTINUES:
            lab.fault("a detached job keeps its command", f"exit code {code}: {job.process.stderr}")


def has_bound_job(lab):
    unended = [job for job in lab.jobs.values() if not job.state]
    return any(job.shared and not lab.witnesses.events("started", job.name) for job in unended)


@command("retire", None, types=("drain", "leave", "undrain"))
def retire(lab, step):
    """The server leaves as the manual says, and comes back. No job may suffer from that."""
    server = step.target
    if not lab.machines.is_on(server):
        return
    waiting.unblock(lab, lab.jobs.values())
    for job in lab.jobs.values():
        job.disturb("drain")
    code = lab.type(server, "drain", "--wait")
    if not allow(lab, "job waits for a drained server", code == 1 and has_bound_job(lab)):
        if code := code or lab.type(server, "leave"):
            lab.fault("a server cannot retire", f"exit code {code}")
        lab.counts["retired servers"] += 1
        lab.machines.start_again(server)
    assert lab.type(SERVERS[0], "undrain", server) == 0
