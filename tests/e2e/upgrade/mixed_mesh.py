"""A mesh in which each node runs the released program or the new one, and the jobs in it."""

import hashlib
import json
import os
import shutil
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from mesh import Mesh, until

# Seconds that any step may take.
PATIENCE = 180

# Jobs that last for the whole update use the H100, so that the A100 stays free for the others.
GPUS = "sim:1xH100-80G,1xA100-80G"

OUTPUT = "".join(f"{number}\n" for number in range(1, 10_001))


def checksum(contents):
    return hashlib.sha256(contents).hexdigest()


@dataclass
class Job:
    id: str
    name: str
    # The node on which it was submitted.
    origin: str
    project: Path
    # The suffix of each element of an array; one empty suffix for other jobs.
    suffixes: list

    @property
    def tasks(self):
        return [self.name + suffix for suffix in self.suffixes]


class MixedMesh(Mesh):
    """Nodes whose names begin with `server` have GPUs. The others are laptops."""

    def __init__(self, root):
        super().__init__(root)
        self.old_program = Path(os.environ["GPUVINE_OLD_BIN"]).resolve()
        self.updated = set()
        self.jobs = []
        self.witness = root / "witness"
        self.witness.mkdir()
        self.witness.chmod(0o777)

    @property
    def servers(self):
        return [node for node in self.daemons if node.startswith("server")]

    @property
    def laptops(self):
        return [node for node in self.daemons if node not in self.servers]

    def command(self, node, *arguments):
        program = self.program if node in self.updated else self.old_program
        return [program, "--dir", self.root / node, *arguments]

    def run(self, node, *arguments, folder="/"):
        process = self.on(node, *arguments, folder=folder)
        process.popen.wait(PATIENCE)
        return process.output()

    def view(self, node, *arguments):
        return json.loads(self.run(node, "--json", *arguments))

    def up(self, node, *options, before=()):
        is_server = node.startswith("server")
        # A variable, because 0.1.1 would refuse the option.
        self.env["GPUVINE_ALWAYS_ON"] = str(is_server).lower()
        super().up(node, "--gpus", GPUS if is_server else "none", *options, before=before)
        for member in self.daemons:
            until(f"{member} sees all nodes", lambda it=member: self.sees_all(it), PATIENCE)

    def sees_all(self, node):
        states = [it["state"] for it in self.view(node, "nodes")]
        return states == ["serving"] * len(self.daemons)

    def update(self, node):
        """Restarts a daemon with the new program: a server as systemd does, a laptop by hand."""
        daemon = self.daemon(node)
        if node in self.servers:
            daemon.terminate()
        else:
            self.run(node, "leave")
        daemon.wait(PATIENCE)
        # pytest shows this if the test has failed.
        print(f"--- log of {node} before its update\n{self.daemons[node].stderr[-3000:]}")
        self.updated.add(node)
        self.up(node)

    def submit(self, node, kind, gate, *options, elements=0):
        """Submits job.sh from a project of its own, with an input that no other job has."""
        name = f"{kind}{len(self.jobs)}"
        project = self.root / "projects" / name
        project.mkdir(parents=True)
        shutil.copy(Path(__file__).with_name("job.sh"), project)
        (project / "input").write_bytes(os.urandom(200_000))
        options = ["--name", name, "--out", "out", *options]
        if elements:
            options += ["--array", f"0-{elements - 1}"]
        command = ["sh", "job.sh", self.witness, name, gate]
        printed = self.run(node, "submit", *options, "--", *command, folder=project)
        suffixes = [f".{index}" for index in range(elements)] or [""]
        self.jobs.append(Job(printed.strip(), name, node, project, suffixes))
        return self.jobs[-1]

    def open_gate(self, gate):
        (self.witness / f"gate-{gate}").touch()

    def witnessed(self, event, jobs):
        """How often each task of these jobs has `started` or `ended`."""
        counts = Counter(file.name.split("-")[1] for file in self.witness.glob(f"{event}-*"))
        return {task: counts[task] for job in jobs for task in job.tasks}

    def until_witnessed(self, event, jobs, count=None):
        """Waits until so many tasks of these jobs, by default all, have `started` or `ended`."""

        def is_reached():
            counts = self.witnessed(event, jobs)
            return sum(map(bool, counts.values())) >= (count or len(counts))

        until(f"tasks of {[job.name for job in jobs]} have {event}", is_reached, PATIENCE)

    def until_on_servers(self, jobs):
        """Waits until a server is the home of each job, as the node that submitted it sees it."""

        def has_moved(job):
            listed = self.view(job.origin, "jobs")
            return any(it["id"] == job.id and it["home"] in self.servers for it in listed)

        until("servers are the homes", lambda: all(map(has_moved, jobs)), PATIENCE)

    def check(self, job):
        """The job succeeds, each task runs once, and its output and results arrive whole."""
        self.run(job.origin, "wait", job.id)
        for event in ("started", "ended"):
            assert self.witnessed(event, [job]) == dict.fromkeys(job.tasks, 1), event
        for suffix, task in zip(job.suffixes, job.tasks, strict=True):
            output = self.run(job.origin, "logs", job.id + suffix)
            assert checksum(output.encode()) == checksum(OUTPUT.encode()), f"output of {task}"
            result = job.project / "out" / task
            until(f"the result of {task} has arrived", result.exists, PATIENCE)
            expected = (job.project / "input").read_bytes() + f"{task}\n".encode()
            assert checksum(result.read_bytes()) == checksum(expected), f"result of {task}"

    def print_jobs(self):
        for node in self.daemons:
            listing = self.on(node, "jobs")
            until("the jobs are listed", lambda it=listing: it.popen.poll() is not None, PATIENCE)
            print(f"--- jobs of {node}\n{listing.stdout}{listing.stderr}")
