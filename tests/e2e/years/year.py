"""Plays a lab's year from a seed. Checksums and witness files decide what has happened."""

import argparse
import dataclasses
import hashlib
import random
import re
import shutil
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from mesh import LAPTOP, remove_folder
from server_room import GPUS, MEMORY, ServerRoom

USERS = ("ada", "bob", "eve")
EVENTS = ("holiday", "reboot", "crash", "drain", "reinstall", "theft", "fill_disk", "fill_memory")
ENDED = ("succeeded", "failed", "lost", "rejected", "cancelled")
# Seconds. A job that may start again waits more than a minute for its lost node.
PATIENCE = 150
KINDS = {
    "plain": [],
    "array": ["--array", "0-2"],
    "restart": ["--restart-on", "node-loss:20s"],
    "memory": ["--mem", "400M"],
    "after": [],
}
# A job that has not succeeded needs a row: the words of its ending, and their cause in the year.
EXCUSES = {
    "server went down": (
        "lost|shut down|shutdown",
        lambda job: job.interrupted and job.kind != "restart",
    ),
    "records destroyed": ("lost|expelled", lambda job: job.forgotten),
    "earlier job has failed": (
        "had to (succeed|end) first",
        lambda job: job.after and job.after.may_fail,
    ),
}


class Broken(Exception):
    """A promise to users does not hold."""


@dataclasses.dataclass
class Job:
    name: str
    user: str
    kind: str
    id: str = ""
    after: "Job | None" = None
    # Whether a server went down under it, and whether all its records were destroyed.
    interrupted: bool = False
    forgotten: bool = False
    # How often any server went down before it was done. Its home may have been that server.
    outages: int = 0
    # Whether its user has to pull its results, because its laptop or its home is gone.
    orphaned: bool = False

    @property
    def parts(self):
        return [f"{self.name}.{index}" for index in range(3 if self.kind == "array" else 1)]

    @property
    def may_fail(self):
        is_hurt = self.forgotten or (self.interrupted and self.kind != "restart")
        return is_hurt or (self.after is not None and self.after.may_fail)


def expect(what, problem, patience=PATIENCE):
    """Waits until `problem` returns nothing."""
    deadline = time.monotonic() + patience
    while found := problem():
        if time.monotonic() > deadline:
            raise Broken(f"{what}: {found}")
        time.sleep(0.5)


class Year:
    def __init__(self, seed, lab, story):
        self.random = random.Random(seed)
        self.lab, self.story = lab, story
        self.jobs, self.away, self.destroyed = [], set(), set()
        self.excused = Counter()
        self.witnesses = lab.root / "witnesses"
        self.witnesses.mkdir()
        self.witnesses.chmod(0o777)
        for server in ("alpha", "beta")[: 2 - seed % 2]:
            lab.install(server)
        for user in USERS:
            lab.add(user, *LAPTOP, user=user)
            self.project(user).mkdir()
            shutil.copy(Path(__file__).with_name("job.sh"), self.project(user))
            (self.project(user) / ".gpuvineignore").write_text("j[0-9]*\n")

    def project(self, user):
        return self.lab.root / f"project-{user}"

    def type(self, user, *words):
        return self.lab.start(self.lab.command(user, *words), self.project(user))

    def witness(self, part, kind):
        file = self.witnesses / f"{part}.{kind}"
        return file.read_text().split() if file.exists() else []

    def views(self, user="admin"):
        return {job["id"]: job for job in self.lab.json(user, "jobs", "--all")}

    def connected(self, name):
        def missing():
            nodes = self.lab.json(name, "nodes")
            serving = {it["id"] for it in nodes if it["state"] == "serving" and it["linked"]}
            return set(self.lab.servers.values()) - serving and nodes

        expect(f"{name} sees all servers serving", missing)

    def submit(self, user, kind):
        self.connected(user)
        job = Job(f"j{len(self.jobs)}", user, kind)
        options = [*KINDS[kind], "-J", job.name, "--out", job.name]
        own = [it for it in self.jobs if it.user == user and not it.orphaned and not it.may_fail]
        if kind == "after" and own:
            job.after = own[-1]
            options += ["--after", job.after.id]
        if kind == "plain":
            options += ["-o", f"{job.name}.log"]
        command = ["sh", "job.sh", self.witnesses, job.name]
        job.id = self.type(user, "submit", *options, "--", *command).output().strip()
        self.jobs.append(job)
        self.story.append(f"{job.name}:{kind}:{user}")

    def unfinished(self):
        return [it for it in self.jobs if not all(self.witness(part, "done") for part in it.parts)]

    def release_unstarted(self, views):
        """As a user who has checked that a job has not run on a lost server."""
        for job in self.jobs:
            reason = views.get(job.id, {}).get("reason") or ""
            if "may have started" in reason and job.user not in self.away:
                self.type(job.user, "release", job.id).wait()

    def work(self):
        """Lets all jobs end that no server that went down has taken with it."""
        for job in self.jobs:
            (self.witnesses / f"{job.name}.gate").touch()

        def waiting():
            jobs = [job for job in self.unfinished() if not job.may_fail]
            views = self.views() if jobs else {}
            self.release_unstarted(views)
            found = [(job.name, views.get(job.id, {})) for job in jobs]
            told = [(name, view.get("state"), view.get("reason")) for name, view in found]
            # A job may have ended since its witness was read.
            left = {job.name for job in self.unfinished()}
            if ended := [it for it in told if it[1] in ENDED and it[0] in left]:
                raise Broken(f"a job has ended without its work: {ended}")
            return told

        expect("jobs wait beside a free server", waiting)

    def goes_down(self):
        """Chooses a server, when no job is about to start or end."""

        def running(part):
            return [] if self.witness(part, "done") else self.witness(part, "starts")[-1:]

        looks = []

        def unsettled():
            states = [gpu["state"] for gpu in self.lab.json("admin", "gpus")]
            looks.append((states, sorted(self.witnesses.iterdir())))
            is_quiet = looks[-5:] == looks[-1:] * 5 and "starting" not in states
            return not is_quiet and f"GPUs are {states}"

        expect("jobs do not settle", unsettled)
        server = self.random.choice(sorted(self.lab.servers))
        self.story.append(server)
        for job in self.unfinished():
            job.outages += 1
            job.interrupted |= any(self.lab.servers[server] in running(it) for it in job.parts)
        return server

    def holiday(self):
        user = self.random.choice(USERS[:2])
        self.submit(user, self.random.choice(["plain", "array"]))
        self.lab.switch_off(user)
        self.away.add(user)
        self.work()
        self.lab.skip(self.random.randint(8, 60))
        self.play(self.random.choice(["fill_disk", "reboot"]))
        self.away.remove(user)
        self.lab.boot(user)

    def reboot(self):
        server = self.goes_down()
        self.lab.shut_down(server)
        self.lab.boot(server)

    def drain(self):
        server = self.goes_down()
        self.lab.on("admin", "drain", server).output()
        self.lab.shut_down(server)
        if len(self.lab.servers) == 2:
            self.work()
        self.lab.boot(server)
        self.lab.on(server, "undrain").output()

    def crash(self):
        server = self.goes_down()
        self.lab.switch_off(server)
        if len(self.lab.servers) == 2:
            self.lab.on("admin", "lost", server).wait()
            self.work()
        self.lab.boot(server)

    def reinstall(self):
        server = self.goes_down()
        self.lab.switch_off(server)
        self.destroyed.add(self.lab.servers[server])
        for job in self.jobs:
            job.orphaned = True
            job.forgotten |= len(self.lab.servers) == 1
        self.lab.on("admin", "expel", server).output()
        self.lab.install(server)

    def theft(self):
        user = self.random.choice(USERS[:2])
        self.submit(user, "plain")
        self.lab.switch_off(user)
        # The waiting jobs of an expelled machine are refused, since a thief may have sent them.
        self.work()
        self.lab.skip(3)
        self.play("reboot")
        self.lab.on("admin", "expel", user).output()
        shutil.rmtree(self.lab.root / user)
        self.lab.add(user, *LAPTOP, user=user)
        for job in self.jobs:
            job.orphaned |= job.user == user

    def misbehave(self, script, reason):
        self.connected("eve")
        options = ["-G0", "--no-upload", "--node", self.random.choice(sorted(self.lab.servers))]
        job = self.type("eve", "submit", *options, "--", "sh", "-c", script).output().strip()
        expect("a greedy job goes on", lambda: self.views("eve")[job]["state"] not in ENDED, 60)
        if reason not in (told := self.views("eve")[job]["reason"]):
            raise Broken(f"a greedy job is not told why it has ended: {told}")

    def fill_disk(self):
        place = self.random.choice([">>dump", ">>/tmp/dump", ">>~/dump", ""])
        self.story.append(place or "output")
        script = f"while :; do head -c 1000000 /dev/zero {place}; sleep 0.05; done"
        self.misbehave(script, "filling the disk")

    def fill_memory(self):
        if self.lab.groups:
            self.misbehave(f"python3 -c 'b\"x\" * {2 * MEMORY}'", "ran out of memory")
        else:
            self.story.append("(SKIPPED: it needs control groups of version 1)")

    def play(self, event):
        self.story.append(event.upper())
        getattr(self, event)()
        self.connected("admin")

    def missing(self, job):
        """What the user of a job that has done its work lacks."""
        for part in job.parts:
            done, file = self.witness(part, "done"), self.project(job.user) / job.name / part
            if not done or done[-1] in self.destroyed:
                continue
            if not file.exists() or hashlib.sha256(file.read_bytes()).hexdigest() != done[0]:
                if job.orphaned:
                    self.type(job.user, "pull", job.id).wait()
                return part, self.views(job.user).get(job.id)
            log = self.project(job.user) / f"{job.name}.log"
            has_log = log.exists() and f"log of {job.name}\n" in log.read_text()
            if job.kind == "plain" and not job.orphaned and not has_log:
                return log.name
        return None

    def check_ending(self, job, view):
        """Records expire. Without one, the witnesses have shown whether the job did its work."""
        if not view or view["state"] == "succeeded":
            return

        ending = f"{view['state']}: {view['reason']}"
        for name, (words, has_cause) in EXCUSES.items():
            if re.search(words, ending) and has_cause(job):
                self.excused[name] += 1
                return
        raise Broken(f"{job.name} has ended without a cause: {ending}")

    def check(self):
        self.work()
        for user in USERS:
            self.connected(user)
            jobs = [job for job in self.jobs if job.user == user]

            def unended(user=user, jobs=jobs):
                self.release_unstarted(views := self.views(user))
                known = [views[job.id] for job in jobs if job.id in views]
                return [(it["name"], it["reason"]) for it in known if it["state"] not in ENDED]

            expect("jobs never end", unended)
            views = self.views(user)
            for job in jobs:
                if views.get(job.id, {}).get("state") == "succeeded" and job in self.unfinished():
                    raise Broken(f"{job.name} has succeeded without its work")
                starts = max(len(self.witness(part, "starts")) for part in job.parts)
                if starts > 1 + (job.outages if job.kind == "restart" else 0):
                    raise Broken(f"{job.name} has run {starts} times")
                self.check_ending(job, views.get(job.id))
                expect("a result does not arrive", lambda job=job: self.missing(job))


def live(seed, events):
    root = Path(tempfile.mkdtemp(prefix=f"year{seed}-", dir="/var/tmp"))
    root.chmod(0o755)
    lab, story, began = ServerRoom(root), [], time.monotonic()
    try:
        year = Year(seed, lab, story)
        for event in year.random.sample(events, min(4, len(events))):
            for _ in range(year.random.randint(1, GPUS * len(lab.servers) + 1)):
                year.submit(year.random.choice(USERS), year.random.choice(sorted(KINDS)))
            year.play(event)
            if year.random.random() < 0.5:
                year.work()
                lab.skip(year.random.randint(10, 60))
        year.check()
    except (Broken, AssertionError) as broken:
        print(f"seed {seed} FAILS: {broken}\n  after {' '.join(story)}\n  see {root}", flush=True)
        return False
    finally:
        lab.stop()
    print(f"seed {seed} holds ({time.monotonic() - began:.0f} s): {' '.join(story)}", flush=True)
    print(f"  excuses: {dict(year.excused)}", flush=True)
    remove_folder(root)
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", nargs="+", type=int)
    parser.add_argument("--only", default=",".join(EVENTS), help="events, to shrink a failure")
    parser.add_argument("--at-once", default=2, type=int)
    arguments = parser.parse_args()
    with ProcessPoolExecutor(arguments.at_once) as pool:
        years = [pool.submit(live, seed, arguments.only.split(",")) for seed in arguments.seeds]
    sys.exit(0 if all(year.result() for year in years) else 1)
