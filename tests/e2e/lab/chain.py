"""A chain is a graph of jobs whose script has bugs. The same stages also run in a local directory."""

import subprocess

from lab import ENDED
from machines import soon
from witnesses import Witnesses

# The parents of each stage. A stage with a capital letter is an array.
SHAPES = {
    "single": {"a": ""},
    "array": {"A": ""},
    "line": {"a": "", "b": "a", "c": "b"},
    "gather": {"A": "", "b": "A"},
    "sweep": {"a": "", "B": "a", "c": "B"},
    "diamond": {"a": "", "b": "a", "c": "a", "d": "bc"},
}
# The folder stands for a package that all machines have. gpuvine would offer to send a whole path.
SCRIPT = """import sys
sys.path.append("/" + {folder!r})
import stage
stage.main({version}, {bugs}, *sys.argv[1:])
"""


def elements_of(stage):
    return [stage + index for index in "012"] if stage.isupper() else [stage]


class Chain:
    def __init__(self, lab, step):
        self.lab, self.name, self.machine = lab, step.target, step.machine
        self.parents = SHAPES[next((it for it in step.actions if it in SHAPES), "single")]
        self.bugs = [it.removeprefix("bug:") for it in step.actions if it.startswith("bug:")]
        self.project = lab.machines.home(self.machine) / self.name
        self.local = lab.root / "local" / self.name
        self.local_witnesses = Witnesses(lab.root / "local" / f"witnesses-{self.name}")
        self.local_witnesses.prepare(self.name)
        self.local_witnesses.open_gate(self.name)
        lab.witnesses.prepare(self.name)
        self.version = 0
        self.rates = dict.fromkeys(self.parents, "1")
        # The elements of each stage that have not succeeded in the local directory.
        self.left = {stage: elements_of(stage) for stage in self.parents}
        # The stages that run without a further command once their parents have succeeded.
        self.submitted = set(self.parents)
        self.is_settled = self.has_diverged = False
        self.write_script()

    def write_script(self):
        self.version += 1
        folder = str(self.lab.root / "program").removeprefix("/")
        script = SCRIPT.format(folder=folder, version=self.version, bugs=self.bugs)
        for project in (self.project, self.local):
            project.mkdir(exist_ok=True)
            (project / "train.py").write_text(script)
        self.lab.say(f"version {self.version} of {self.name} has the bugs {self.bugs}")

    def job_name(self, stage):
        return f"{self.name}-{stage}"

    def line(self, stage, witnesses):
        arguments = [witnesses.url, self.name, stage, *self.parents[stage]]
        return ["python3", "-S", "train.py", *arguments]

    def start(self, *words):
        return self.lab.start(self.machine, *words, project=self.name)

    def is_ready(self, stage):
        return bool(self.left[stage]) and not any(self.left[it] for it in self.parents[stage])

    def fails_locally(self, stage, element):
        variables = {"RATE": self.rates[stage], "SLURM_ARRAY_TASK_ID": element[1:]}
        line, env = self.line(stage, self.local_witnesses), self.lab.machines.env | variables
        return subprocess.run(line, cwd=self.local, env=env, check=False).returncode != 0

    def run_locally(self):
        for stage in self.parents:
            if stage in self.submitted and self.is_ready(stage):
                self.submitted.remove(stage)
                self.left[stage] = [it for it in self.left[stage] if self.fails_locally(stage, it)]

    def runs(self, witnesses):
        return sorted(event["text"] for event in witnesses.events("ran", self.name))

    def active_jobs(self):
        jobs = self.lab.machines.get(self.machine, "jobs")
        own = (job for job in jobs if job["name"].startswith(self.job_name("")))
        return [(job["name"], job.get("reason")) for job in own if job["state"] not in ENDED]

    def settle(self):
        """Lets all submitted jobs end, and compares their runs with the local runs."""
        if self.is_settled:
            return
        self.is_settled = True
        self.lab.witnesses.open_gate(self.name)
        self.lab.machines.open(self.machine)
        self.run_locally()
        local = self.runs(self.local_witnesses)
        soon(lambda: len(self.runs(self.lab.witnesses)) >= len(local))
        if not soon(lambda: not self.active_jobs(), pause=0.3):
            self.diverge("a chain does not end", self.active_jobs())
        if (found := self.runs(self.lab.witnesses)) != local:
            self.diverge("a chain has other runs than locally", f"{found}, but locally {local}")

    def diverge(self, kind, details):
        self.has_diverged = True
        self.lab.fault(kind, f"{self.name}, at step {self.lab.step_number}: {details}")

    def rerun(self, words):
        """Repeats the first stage that can run again. Returns whether there is such a stage."""
        self.settle()
        ready = list(filter(self.is_ready, self.parents))
        if not ready or self.has_diverged:
            return False
        stage = ready[-1 if "last" in words else 0]
        if "mend" in words:
            mended = [bug for bug in self.bugs if bug in self.left[stage]][:1]
            self.bugs = [bug for bug in self.bugs if bug not in mended]
            self.write_script()
        options = [it for it in words if it.startswith("--") and (it != "--all" or stage.isupper())]
        if "--all" in options:
            self.left[stage] = elements_of(stage)
        if "--env=RATE=2" in options:
            self.rates[stage] = "2"
        self.submitted.add(stage)
        self.is_settled = False
        self.lab.counts["reruns"] += 1
        code = self.lab.finish(self.start("rerun", self.job_name(stage), *options))
        self.run_locally()
        is_attached = "--detach" not in options and not stage.isupper()
        if code != int(is_attached and bool(self.left[stage])):
            self.diverge("rerun has a wrong exit code", f"{code} for {stage}")
        return True
