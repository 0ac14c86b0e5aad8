"""What happens outside of gpuvine: edits, ignore rules, links, closed laptops, and days that pass."""

import signal

import files
import options
from jobs import Job
from machines import soon
from options import JOBS

from commands import command, job_command, no_target


def draw_edit(drawing):
    action = options.action(drawing)
    return None if files.has_rows(action) else [f"edit{len(drawing.steps)}", action]


@command("edit", draw_edit, weight=2, share=0.4, types=())
def edit(lab, step):
    editor, reference = Job(step, lab.step_number), lab.references[step.user]
    for action in reference.possible(editor, step.actions):
        lab.say(f"an edit on {step.machine}: {action}")
        reference.perform(lab.machines.project(step.machine), action, editor.name)
        for version in reference.record(editor, action, editor.name):
            version.home_at = lab.step_number


def before_first_job(drawing):
    is_late = drawing.earlier(*JOBS, "serve") or len(drawing.own_steps()) > drawing.choice([0, 1])
    return None if is_late else [drawing.choice(drawing.folders)]


def projects(lab, step):
    return [lab.machines.project(f"{step.user}{number}") for number in (1, 2)]


@command("gitignore", before_first_job, weight=40, share=0.3, types=())
@command("gpuvineignore", before_first_job, weight=40, share=0.1, types=())
def ignore(lab, step):
    lab.say(f".{step.command} of {step.user} has {step.target}/")
    lab.ignoring.append(step)
    for project in projects(lab, step):
        with (project / f".{step.command}").open("a") as rules:
            rules.write(f"{step.target}/\n")


@command("link", before_first_job, weight=40, share=0.15, types=())
def link(lab, step):
    """Moves a place out of the project, as to another disk."""
    lab.say(f"{step.target} of {step.user} is a link that leads out of the project")
    lab.ignoring.append(step)
    lab.references[step.user].links.add(step.target)
    for project in projects(lab, step):
        place = project / step.target
        if not place.is_symlink():
            place.mkdir(exist_ok=True)
            place.rename(project.with_name(step.target))
            place.symlink_to(f"../{step.target}")


def attached_jobs(lab, machine):
    """The jobs that still need their laptop and their command, because no server has them yet."""
    jobs = [job for job in lab.jobs.values() if job.is_attached and job.waited_at is None]
    jobs = [job for job in jobs if job.machine == machine]
    return [job for job in jobs if not lab.machines.is_on(machine) or not lab.is_handed_over(job)]


@command("roles", None, types=())
def roles(lab, step):
    """The machine's ticket has these roles. `play.py` reads them before any machine joins."""
    lab.say(f"{step.machine} joins with --role {step.target}")


@command("cut", None, types=())
def cut(lab, step):
    """The machine has no network for so many seconds. That excuses nothing."""
    if lab.machines.is_on(step.machine):
        lab.say(f"{step.machine} has no network for {step.target} s")
        lab.counts["network cuts"] += 1
        lab.machines.cut_off(step.machine, int(step.target))


@command("close", no_target, weight=1, share=0.3, types=())
def close(lab, step):
    """The laptop is opened again for the next command on it."""
    if lab.machines.is_on(step.machine):
        lab.say(f"{step.machine} is switched off")
        young = attached_jobs(lab, step.machine)
        lab.machines.close(step.machine)
        for job in lab.jobs.values():
            if job in young:
                job.disturbances["close"] += 1
            elif job.is_attached and job.machine == step.machine and job.waited_at is None:
                job.has_no_window = job.process.wait() == -signal.SIGKILL
        for session in lab.sessions.values():
            if session.machine == step.machine:
                session.lose_commands()


@job_command("power-cut", None, types=())
def cut_power(lab, step, job):
    """The job goes on and saves while its laptop is off. Then the laptop boots."""
    is_running = lab.witnesses.have_all("waits", job) and not job.state
    for attached in attached_jobs(lab, step.machine):
        if not lab.witnesses.events("started", attached.name):
            attached.disturb("power-cut")
    close(lab, step)
    lab.machines.change_boot(step.machine)
    lab.counts["power cuts"] += 1

    lab.say(f"{job.name} may pass its gate")
    lab.witnesses.open_gate(job.name)
    if is_running:
        soon(lambda: lab.witnesses.have_all("done", job), patience=10)
    lab.machines.open(step.machine)
    lab.settle(job, step)


@command("restart", None, types=())
def restart(lab, step):
    """Only an attached job that still waits at this daemon may fail because of this."""
    if lab.machines.is_on(step.target):
        ending = signal.SIGTERM if "TERM" in step.words else signal.SIGKILL
        lab.say(f"the daemon of {step.target} gets {ending.name}, and starts again")
        lab.counts["restarts"] += 1
        for job in attached_jobs(lab, step.target):
            if not lab.witnesses.events("started", job.name):
                job.disturb("restart")
        lab.machines.restart(step.target, ending)


@command("days", lambda it: [str(it.choice([1, 8, 30]))], share=0.25, types=())
def days(lab, step):
    lab.say(f"{step.target} days pass")
    now = lab.witnesses.now()
    lab.machines.skip(int(step.target))
    for machine in filter(lab.machines.is_on, lab.machines.daemons):
        lab.machines.until_connected(machine)
    for job in lab.jobs.values():
        # Nothing has kept in contact during the skipped time.
        if job.is_attached or any(map(job.step.values, ("--restart-on", "--nodes"))):
            job.disturb("days")
        job.disturbances["clean"] += 1
    # A node keeps files that no --out has named only for some time.
    versions = [it for reference in lab.references.values() for it in reference.all_versions()]
    withheld = {it.writer for it in versions if it.writer.infers_results and it.is_program}
    lab.give_up([job for job in lab.jobs.values() if not job.named or job in withheld], now)
