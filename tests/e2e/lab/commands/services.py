"""The life of each user's service: its start and its updates, calls, sleep, and its stop."""

import http.client
import json
import re

import excuses
import options
import waiting
from files import DATABASES, units_of
from lab import is_running
from machines import PATIENCE, soon
from submission import known_options, new_job, program, submit

from commands import command

NAME = "store"
NEUTRAL = ["--allow=all", "--concurrency=2", "--ready=/health", "--start-timeout=300d", "--detach"]


def draw_version(drawing):
    if drawing.earlier("serve") and drawing.chance(0.6):
        return None
    words = options.paths(drawing) if drawing.chance(0.2) else []
    words = words or [f"{drawing.choice(['--out', '--out-shared'])}={drawing.places[-1]}"]
    words += options.timing(drawing) if drawing.chance(0.4) else []
    words += options.neutral(drawing)
    words.append("--idle=1s" if drawing.chance(0.8) else "--replicas=1")
    words += [drawing.choice(NEUTRAL)] * drawing.chance(0.3)
    return [f"s{len(drawing.steps)}", *words, "--max-wait=5s"]


def if_served(drawing):
    """The target is the latest version, so that later steps are more likely to name it."""
    steps = [it for it in drawing.own_steps() if it.command in ("serve", "stop")]
    return [steps[-1].target] if steps and steps[-1].command == "serve" else None


def draw_call(drawing):
    target = if_served(drawing)
    return target and target + ["sleep"] * drawing.sometimes("sleep", 0.7, 0.7)


@command("serve", draw_version, weight=6, share=0.4)
def serve(lab, step):
    job, versions = new_job(lab, step), lab.services[step.user]
    job.lineage = versions[-1].lineage if versions and not job.is_fresh else job.name
    line = [*program(lab, "server", job), "{port}"]
    if not submit(lab, job, ["serve", "-J", NAME, *known_options(lab, step), "--", *line]):
        return
    if job.is_fresh:
        lab.references[job.user].give_up(versions, lab.witnesses.now())
    for earlier in versions:
        earlier.disturb("serve")
    versions.append(job)
    lab.settle(job, step)
    if lab.witnesses.have_all("waits", job):
        soon(lambda: job.process.popen.poll() is not None, 5)


def port_of(lab, machine):
    if machine not in lab.connections or lab.connections[machine].popen.poll() is not None:
        lab.connections[machine] = lab.start(machine, "--json", "connect", NAME, "--port=0")
    process = lab.connections[machine]
    soon(lambda: "}" in process.stdout or process.popen.poll() is not None)
    return json.loads(process.stdout or "{}").get("port")


def ways_to_store(lab, job):
    """A version stores a row in a place that it keeps."""
    wishes = [
        f"insert:{place}" if place in DATABASES else f"append:{place}/{job.lineage}.log"
        for place in sorted(job.named)
    ]
    return lab.references[job.user].possible(job, wishes)[:1]


def store_row(lab, step, port):
    versions = lab.services[step.user]
    row = f"call{lab.step_number}"
    actions = {job.name: action for job in versions for action in ways_to_store(lab, job)}
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    try:
        connection.request("GET", f"/call/{row}/{','.join(map('='.join, actions.items()))}")
        answer = connection.getresponse().read().decode().strip()
    except (OSError, http.client.HTTPException) as error:
        answer = repr(error)
    finally:
        connection.close()
    lab.say(f"{step.machine} calls {NAME}, and gets: {answer}")
    if answer in actions:
        job, action, reference = lab.jobs[answer], actions[answer], lab.references[step.user]
        lab.say(f"{answer} has stored {row} in {units_of(action)[0]}")
        reference.record(job, action, row)
        if job.warned_of or job.left_out & job.named:
            reference.diverge(units_of(action), lab.witnesses.now(), job)
        lab.counts["rows stored"] += 1
    return answer


def call_until_answered(lab, step):
    """A replica may need longer than `--max-wait` to start, so the user calls again."""
    versions = lab.services[step.user]
    answer = ""

    def is_answered_or_excused():
        nonlocal answer
        port = port_of(lab, step.machine)
        connect = lab.connections[step.machine]
        # With --json, an error goes to standard output.
        answer = store_row(lab, step, port) if port else connect.stderr + connect.stdout
        if re.search(r"\b0 of \d+ matching GPUs free", answer):
            # Jobs that wait at their gates have all GPUs.
            waiting.unblock(lab, [job for job in lab.jobs.values() if not job.is_held])
        is_answered = any(answer == version.name for version in versions)
        return is_answered or any(
            excuses.find(lab, excuses.CALL, version, answer) for version in versions
        )

    if not soon(is_answered_or_excused, PATIENCE / 3, pause=1):
        lab.fault(excuses.CALL, answer)


def let_sleep(lab, step):
    versions = [it for it in lab.services[step.user] if it.step.values("--idle")]

    def is_asleep(job):
        if lab.witnesses.is_awake(job.name):
            return False
        return not lab.machines.is_on(job.machine) or not is_running(lab.view(job))

    if versions and soon(lambda: all(map(is_asleep, versions)), 5, 0.05):
        lab.say(f"{NAME} of {step.user} sleeps")


@command("call", draw_call, weight=5, share=1, types=("connect",))
def call(lab, step):
    """With the word `sleep`, nobody calls the service afterwards until it sleeps."""
    if all(map(lab.is_blocked, lab.services[step.user])):
        return
    call_until_answered(lab, step)
    if "sleep" in step.words:
        let_sleep(lab, step)


@command("stop", if_served, share=0.5, types=("services",))
def stop(lab, step):
    versions = lab.services[step.user]
    if not versions:
        return
    lab.type(step.machine, "services", "stop", NAME)
    lab.services[step.user] = []
    for job in versions:
        job.is_held = False
        job.disturb("stop")
        if job.machine == step.machine and lab.until_ended(job, patience=10):
            waiting.receive(lab, job)
