"""The state of one played plan, and what all commands need: typing, and waiting for effects."""

import shutil
import time
from collections import Counter
from pathlib import Path

from crowd import Crowd
from files import FLOOD, PLACES
from machines import DISK, PATIENCE, Machines, soon
from plan import HURRY, SERVERS, USERS
from reference import Reference, make_project
from witnesses import Witnesses

ENDED = ("succeeded", "failed", "lost", "rejected", "cancelled")
# Seconds after which a job that has not started counts as waiting for a later step.
STARTS_WITHIN = 1.5
# Seconds between two questions about a job.
ASKS_AFTER = 0.6


def is_running(view):
    if view.get("array"):
        return view["array"]["running"] > 0
    return bool(view.get("node")) and view["state"] != "waiting"


class Lab:
    """gpuvine's own view of a job only sets the pace, and says which promises it has made."""

    def __init__(self, root, servers, days, roles, is_crowded=False, disk=DISK):
        self.root = root
        shutil.copytree(Path(__file__).with_name("program"), root / "program")
        self.witnesses = Witnesses(root / "witnesses")
        self.references = {user: Reference(root / "local" / user) for user in USERS}
        self.machines = Machines(root, servers, days, roles, is_crowded, disk)
        self.crowd = Crowd(servers) if is_crowded else None
        for user in USERS:
            for machine in (f"{user}1", f"{user}2"):
                make_project(self.machines.project(machine))
        self.jobs, self.sessions, self.chains = {}, {}, {}
        # The versions of each user's service, until it is stopped.
        self.services = {user: [] for user in USERS}
        # The steps with ignore rules and links.
        self.ignoring = []
        # The places that the last message about an upload has left out, on each machine.
        self.left_out = {}
        self.connections = {}
        # The commands that have failed: their job, their message, and when they ran.
        self.failures = []
        # The words before each typed command, if a broken program is tried.
        self.wrapper = []
        self.step_number = 0
        self.transcript = []
        self.typed = set()
        self.counts = Counter()
        self.excused = Counter()
        self.faults = []

    def jobs_of(self, user):
        return [job for job in self.jobs.values() if job.user == user]

    def shared_before(self, job):
        """The places that earlier jobs of its user may share. A job that names one joins them."""
        earlier = [other for other in self.jobs_of(job.user) if other.typed_at < job.typed_at]
        return {place for other in earlier for place in other.may_share}

    def checkpoints_of(self, job):
        """The checkpoints that an ended job has saved, whether it has succeeded or not."""
        is_done = self.witnesses.have_all("done", job)
        if not is_done or job.state not in ("succeeded", "failed", "cancelled"):
            return []
        return self.references[job.user].checkpoints_of(job, self.jobs_of(job.user))

    def fault(self, kind, details):
        self.faults.append((kind, details))

    def left_out_by_rules(self, job):
        """`--out` sends a place that git ignores or that is a link. `--out .` follows no link.

        The name of each folder says that it has data or results, so `--auto` overrules git.
        """
        typed = {*job.step.values("--out"), *job.step.values("--out-shared")}
        despite_git = PLACES if job.step.is_auto else job.named
        sent = {"gitignore": despite_git, "link": typed, "gpuvineignore": set()}
        rules = [step for step in self.ignoring if step.user == job.user]
        return {rule.target for rule in rules if rule.target not in sent[rule.command]} - job.data

    def give_up(self, jobs, now):
        """The user has agreed to lose the files of these jobs, and so the jobs that need them."""
        for job in jobs:
            job.is_given_up = True
        for reference in self.references.values():
            reference.give_up(jobs, now)

    def say(self, text):
        """Adds what is no command of gpuvine to the transcript."""
        self.transcript.append((f"({text})", None))

    def start(self, machine, *words, project="project"):
        """Types a command, and does not wait for it."""
        self.machines.open(machine)
        # As any user would, this one removes what a flood has brought home.
        for junk in self.machines.project(machine).glob(f"*/{FLOOD}*"):
            junk.unlink(missing_ok=True)
        self.typed.add("sync" if "--sync" in words else words[0])
        if words[0] == "sbatch":
            command = [self.root / "bin/sbatch", *words[1:]]
        else:
            command, words = self.machines.command(machine, *words), ("gpuvine", *words)
        process = self.machines.start(
            [*self.machines.inside(machine, project), *self.wrapper, *command]
        )
        self.transcript.append((f"{machine}$ {' '.join(map(str, words))}", process))
        self.counts["commands"] += 1
        return process

    def finish(self, process):
        """Returns the exit code of a command that has no reason to wait."""
        if not soon(lambda: process.popen.poll() is not None):
            self.fault("a command hangs", repr(process))
            process.kill()
        return process.wait()

    def type(self, machine, *words):
        return self.finish(self.start(machine, *words))

    def type_about(self, job, machine, *words):
        """Types a command that needs an excuse if it fails. Returns whether it has succeeded."""
        began = self.witnesses.now()
        return self.finish_about(job, words[0], self.start(machine, *words), began)

    def finish_about(self, job, command, process, began):
        code = self.finish(process)
        if code:
            message = f"{command}: exit code {code}: {process.stderr}{process.stdout[-500:]}"
            self.failures.append((job, message, (began, self.witnesses.now())))
        return code == 0

    def view(self, job, query=""):
        return self.machines.get(job.machine, f"jobs/{job.id}{query}")

    def is_handed_over(self, job):
        return self.view(job).get("home") in SERVERS

    def is_blocked(self, job):
        """Whether a job cannot start before a further step."""
        gates = self.witnesses.gates
        is_stuck = (it.is_held or it.name in gates and "gate" in it.actions for it in job.awaited)
        return job.is_held or any(is_stuck)

    def until_ended(self, job, is_enough=lambda: False, patience=STARTS_WITHIN):
        """Waits while a job runs, and for `patience` while it waits. Returns whether it has ended.

        A question to a daemon costs a hundred times more than a look at the witnesses.
        """

        def is_done():
            return self.witnesses.have_all("done", job) or is_enough()

        began = last_active = time.monotonic()
        while not job.state and time.monotonic() < min(began + PATIENCE, last_active + patience):
            is_ending = soon(is_done, ASKS_AFTER)
            if is_enough() or is_ending and not self.machines.is_on(job.machine):
                break
            if self.machines.is_on(job.machine):
                view = self.view(job, "?wait=true" if is_ending and not job.may_restart else "")
                if view.get("state") in ENDED:
                    job.state, job.reason = view["state"], view.get("reason") or ""
                    job.ended_at = self.witnesses.now()
                    for version in self.checkpoints_of(job):
                        version.saved_at = self.step_number
                        self.counts[f"checkpoints of {job.state} jobs"] += 1
                elif is_running(view) and not job.lineage:
                    last_active = time.monotonic()
                if is_ending and not job.state:
                    time.sleep(ASKS_AFTER)
        return bool(job.state)

    def settle(self, job, step):
        """Lets a job get as far as it can without a further step."""

        def is_at_gate():
            return job.name in self.witnesses.gates and self.witnesses.have_all("waits", job)

        if HURRY not in step.words and not self.is_blocked(job):
            self.until_ended(job, is_at_gate)

    def story(self):
        lines = []
        for typed, process in self.transcript:
            lines.append(typed)
            if process:
                told = (process.stderr[:1500] + process.stdout[:1000]).splitlines()
                lines += [f"      {line[:300]}" for line in told]
                if code := process.popen.poll():
                    lines.append(f"      exit code {code}")
        return "\n".join(lines).replace(f"{self.root}/", "")
