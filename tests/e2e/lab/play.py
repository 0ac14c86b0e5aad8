"""Plays the plan in `FOLDER/plan`, and writes the verdict to `FOLDER/verdict`.

A second argument names a defect of `program/broken.py`.

It is the first process of namespaces of its own, so its processes and disks end with it.
"""

import contextlib
import json
import os
import sys
import traceback
from pathlib import Path

import excuses
import psutil
import results.playing
import waiting
from commands import COMMANDS
from lab import Lab
from machines import DISK
from plan import SERVERS, USERS, Step
from rules import RULES


def ends_by_itself(lab, job):
    """No time is spent on a job that waits with an excuse, such as a disk that its user has filled."""
    if waiting.bring_to_end(lab, job):
        return True
    if excuses.find(lab, excuses.ENDING, job, f"waiting: {lab.view(job).get('reason')}"):
        return False
    return waiting.bring_to_end(lab, job, patience=15)


def end_everything(lab):
    """Stops the services, lets all jobs end, and waits for their results."""
    lab.say("the plan is over")
    for user in USERS:
        if versions := lab.services[user]:
            COMMANDS["call"].play(lab, Step(versions[-1].machine, "call"))
            COMMANDS["stop"].play(lab, Step(versions[-1].machine, "stop"))
    waiting.unblock(lab, [job for job in lab.jobs.values() if job.waited_at is None])
    for job in lab.jobs.values():
        lab.step_number += 1
        if job.waited_at is not None:
            continue
        if not ends_by_itself(lab, job):
            reason = lab.view(job).get("reason")
            lab.type(job.machine, "cancel", job.handle)
            lab.until_ended(job, patience=15)
            if job.state != "succeeded":
                job.state, job.reason = "waiting", reason
        waiting.receive(lab, job)


def processor_seconds():
    seconds = 0
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            seconds += sum(process.cpu_times()[:4])
    return seconds


def lab_for(root, plan, steps):
    days = sum(int(step.target) for step in steps if step.command == "days")
    roles = {step.machine: step.target for step in steps if step.command == "roles"}
    is_crowded = any(COMMANDS[step.command].is_crowded for step in steps)
    has_two_servers = SERVERS[1] in plan or "--nodes" in plan
    # Each element of an array has a copy of all earlier results, which could fill the small disk.
    disk = DISK if "flood" in plan else 2 * DISK
    lab = Lab(root, SERVERS if has_two_servers else SERVERS[:1], days, roles, is_crowded, disk)
    if SERVERS[1] in plan:
        lab.machines.program.with_name("always-direct").touch()
    return lab


def play(lab, steps):
    for step in steps:
        lab.step_number += 1
        COMMANDS[step.command].play(lab, step)
    lab.step_number += 1
    end_everything(lab)
    for rule in RULES:
        rule.check(lab)


def main(root, defect=None):
    plan = (root / "plan").read_text()
    steps = [Step.parse(line) for line in plan.splitlines()]
    if any(step.machine == results.MACHINE for step in steps):
        lab = Lab(root, SERVERS[:1], days=0, roles={}, disk=results.playing.DISK)
        player = results.playing.play
    else:
        lab, player = lab_for(root, plan, steps), play
    if defect:
        lab.wrapper = ["python3", "-S", root / "program/broken.py", defect]

    try:
        player(lab, steps)
    except Exception:  # noqa: BLE001
        lab.fault("the plan cannot be played", traceback.format_exc())
    for _, process in lab.transcript:
        if process and "panicked" in process.stderr:
            lab.fault("a command panics", repr(process))
    counts = {**lab.counts, "processor seconds": round(processor_seconds(), 1)}
    verdict = {"faults": lab.faults, "story": lab.story(), "counts": counts, "typed": [*lab.typed]}
    verdict["excused"] = lab.excused
    (root / "verdict").write_text(json.dumps(verdict))
    for name, daemon in lab.machines.daemons.items():
        (root / f"{name}.log").write_text(daemon.stderr)


os.umask(0o022)
main(Path(sys.argv[1]), *sys.argv[2:])
