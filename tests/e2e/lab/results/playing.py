"""Types the steps of a plan about results, and applies the rules after each step."""

import json
import shutil
import signal
import subprocess
from collections.abc import Callable
from functools import partial

import trainer
from lab import ENDED, Lab
from machines import soon
from plan import Step

from results import judge
from results.history import History, Job, is_outside, is_within, named_places

LAPTOP = "ada1"
DISK = 1 << 30
# Seconds for which a fault has to last. A download may be between two renames, or on its way.
SETTLES_WITHIN = 3
# Seconds for which `pause` waits for the files of a running job.
PAUSE = 2
INDEXES = ".local/state/gpuvine-results"
# These steps are skipped if their job is not in the plan.
JOB_COMMANDS = ("pause", "resume", "cancel", "pull", "cp")
GIT = ["git", "-c", "user.name=ada", "-c", "user.email=ada@example.com"]


class Player:
    """Each step is played by the method that has the name of its command."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.history = History(lab.machines.home(LAPTOP))
        self.jobs = self.history.jobs
        lab.machines.separate(LAPTOP)
        self.project = self.history.home / "study"
        self.project.mkdir()
        shutil.copy(trainer.__file__, self.project / "train.py")
        self._git("init", "--quiet")
        self.commit()

    def _git(self, *words: str) -> None:
        subprocess.run([*GIT, *words], cwd=self.project, check=True)

    def _type(self, *words: str, job: Job | None = None) -> tuple[int, str]:
        """A command about a job is typed in that job's project."""
        project = job.project if job else self.project
        process = self.lab.start(LAPTOP, *words, project=project.name)
        return self.lab.finish(process), process.stderr + process.stdout

    def _judge(self, rule: Callable[[], judge.Faults], patience: float = SETTLES_WITHIN) -> None:
        def new_faults() -> list[tuple[str, str]]:
            self.history.look()
            known = {kind for kind, _ in self.lab.faults}
            return [fault for fault in rule() if fault[0] not in known]

        if not soon(lambda: not new_faults(), patience, pause=0.05):
            for kind, details in dict(reversed(new_faults())).items():
                self.lab.say(f"FAULT: {kind}: {details}")
                self.lab.fault(kind, details)

    def _look(self) -> None:
        now: trainer.Files = {}

        def rules() -> judge.Faults:
            nonlocal now
            now = self.history.look()
            yield from judge.local_files_stay(self.history, now)
            yield from judge.checkpoints_are_whole(self.history, now)

        self._judge(rules)
        self.history.laptop = now

    def _report(self, job: Job, output: str) -> None:
        """Judges a job when `run` or `wait` has returned."""

        def rules() -> judge.Faults:
            yield from judge.kept_files_are_named(self.history, job, output)
            yield from judge.results_get_their_names(self.history, job)
            yield from judge.code_waits_for_pull(self.history, job)

        job.is_reported = True
        self.lab.counts["files of jobs"] += len(job.left())
        self._judge(rules)

    def _until_ended(self, job: Job) -> None:
        if job.is_detached:
            view = self.lab.machines.get(LAPTOP, f"jobs/{job.id}?wait=true")
            assert view["state"] in ENDED, view
        else:
            self.lab.finish(job.submission)
        if not job.is_cancelled and not self.lab.witnesses.have_all("done", job):
            self.lab.fault("a job does not run to its end", repr(job.submission))

        self.history.note_end(job)
        if not job.is_detached:
            self._report(job, job.submission.stderr.partition(trainer.STARTED)[2])

    def _submit(self, step: Step) -> Job:
        witnesses, name = self.lab.witnesses, step.target
        actions = [word for word in step.actions if not word.startswith("names:")]
        paths = [path for action in actions for path in action.split(":")[1:] if is_outside(path)]
        outside = {"/".join(path.split("/")[: 3 if path[0] == "/" else 2]) for path in paths}
        outside.update(filter(is_outside, step.values("--out")))
        named = [place for _, place in named_places(step, "..")]
        orders = {"actions": actions, "outside": sorted(outside), "named": named}
        (witnesses.folder / f"{name}.json").write_text(json.dumps(orders))
        witnesses.prepare(name)

        places = named_places(step, str(self.lab.root / "home" / "ada"))
        arguments = [word for pair in places for word in pair if word]
        command = ["python3", "-S", "train.py", witnesses.url, name, *arguments]
        words = ["run", f"--name={name}", *step.options, "--", *command]
        earlier = [job for job in self.jobs.values() if job.has_ended]
        before = self.history.look()
        process = self.lab.start(LAPTOP, *words, project=self.project.name)
        return Job(step, self.project, witnesses, before, earlier, process)

    def run(self, step: Step) -> None:
        """Returns when the job waits at its gate, or has ended."""
        running = [job for job in self.jobs.values() if not job.has_ended]
        changing = {path for job in running for path in job.changed()}
        expected = {path: it for path, it in self.history.latest.items() if path not in changing}
        job, witnesses = self._submit(step), self.lab.witnesses

        def is_at_gate() -> bool:
            return bool(witnesses.have_all("waits", job))

        def has_come_far() -> bool:
            has_failed = bool(job.submission.popen.poll())
            return is_at_gate() or witnesses.have_all("done", job) or has_failed

        if job.is_detached:
            self.lab.finish(job.submission)
        soon(has_come_far)
        if not job.states():
            self.lab.fault("a job does not start", repr(job.submission))
            return
        self.jobs[job.name] = job
        job.id = self.lab.machines.get(LAPTOP, f"jobs/{job.name}")["id"]

        if not is_at_gate():
            self._until_ended(job)
        elif not job.is_detached:
            soon(lambda: trainer.STARTED in job.submission.stderr)
        self._judge(lambda: judge.starts_with_results(self.history, job, expected), patience=0)

    def pause(self, _: Step, job: Job) -> None:
        """Gives the download of a running job some time."""
        if job.step.has_out or job.step.is_auto:
            soon(lambda: self.history.look() and not judge.missing(self.history, job), PAUSE, 0.05)

    def resume(self, _: Step | None, job: Job) -> None:
        if not job.has_ended:
            self.lab.say(f"{job.name} continues")
            self.lab.witnesses.open_gate(job.name)
            self._until_ended(job)

    def cancel(self, _: Step, job: Job) -> None:
        if not job.has_ended:
            job.is_cancelled = True
            self._type("cancel", job.name)
            self._until_ended(job)

    def wait(self, step: Step) -> None:
        jobs = [self.jobs[name] for name in (step.target, *step.actions) if name in self.jobs]
        for job in jobs:
            self.resume(step, job)
        if jobs:
            _, output = self._type("wait", *step.options, *(job.name for job in jobs))
            for job in jobs:
                self._report(job, output)

    def pull(self, step: Step, job: Job) -> None:
        if job.has_ended:
            job.is_fetched = True
            self._type("pull", *step.options, job.name, job=job)
            self._judge(lambda: judge.results_get_their_names(self.history, job))

    def cp(self, step: Step, job: Job) -> None:
        """`cp` may overwrite any file at the paths that the job has."""
        for place in step.actions:
            if job.has_ended and len(job.indexes) == 1:
                job.is_fetched = True
                self._copy_from(job, place, "." if "--into-parent" in step.words else place)

    def _copy_from(self, job: Job, place: str, target: str) -> None:
        code, _ = self._type("cp", f"{job.name}:{place}", target)
        paths = [path for path in job.states()[0][-1] if is_within(path, place)]
        self.history.note_edit([place])
        for path in [*paths, *(f"{place}/{path}" for path in paths)]:
            self.history.laptop.pop(self.history.real(self.project, path), None)
        if code == 0:
            self._judge(lambda: judge.copy_has_files(self.history, job, self.project, place), 0)

    def clean(self, step: Step) -> None:
        """Never confirms."""
        self._type("clean", *step.options, *[step.target] * (step.target in self.jobs))

    def edit(self, step: Step) -> None:
        for number, action in enumerate(step.actions):
            self.lab.say(f"the user: {action}")
            verb, *values = action.split(":")
            self._look()

            # Otherwise a file could arrive and be overwritten without a look at it.
            self.lab.machines.signal_all(LAPTOP, signal.SIGSTOP)
            self.history.look()
            author = f"user.{self.lab.step_number} {number}"
            trainer.perform(action, author, lambda path: f"{self.project}/{path}")
            self.history.note_edit(values[: 2 if verb in ("move", "swap") else 1])
            self.history.laptop = self.history.look()
            self.lab.machines.signal_all(LAPTOP, signal.SIGCONT)

    def ignore(self, step: Step) -> None:
        with (self.project / ".gitignore").open("a") as file:
            file.write(f"/{step.target}\n")

    def commit(self, _: Step | None = None) -> None:
        self._git("add", "--all")
        self._git("commit", "--quiet", "--allow-empty", "--message=work")

    def copy(self, _: Step) -> None:
        """The user goes on in a copy of the project."""
        copy = self.project.with_name(f"copy-{self.lab.step_number}")
        self.lab.say(f"cp -a {self.project.name} {copy.name}; cd {copy.name}")
        # A download may rename a file meanwhile.
        subprocess.run(["cp", "-a", self.project, copy], check=False, capture_output=True)
        self.project = copy
        for job in self.jobs.values():
            job.is_forgotten = True

    def forget(self, _: Step) -> None:
        self.lab.say("the user deletes the index")
        shutil.rmtree(self.history.home / INDEXES, ignore_errors=True)
        for job in self.jobs.values():
            job.is_forgotten = True

    def _play(self, step: Step) -> None:
        self.lab.step_number += 1
        if step.command not in JOB_COMMANDS:
            getattr(self, step.command)(step)
        elif job := self.jobs.get(step.target):
            getattr(self, step.command)(step, job)
        self._look()

    def _end(self) -> None:
        self.lab.say("the plan is over")
        for job in self.jobs.values():
            self.resume(None, job)
        if unreported := [job.name for job in self.jobs.values() if not job.is_reported]:
            self.wait(Step("", "wait", unreported[0], tuple(unreported[1:])))
        self._look()

        for job in self.jobs.values():
            for options in ((), ("--all",)):
                if judge.missing(self.history, job):
                    self.pull(Step("", "pull", job.name, options), job)
                    self._look()
            self._judge(partial(judge.nothing_vanishes, self.history, job), patience=0)

    def play(self, steps: list[Step]) -> None:
        for step in steps:
            self._play(step)
        self._end()


def play(lab: Lab, steps: list[Step]) -> None:
    lab.machines.program.with_suffix(".small-limits").touch()
    Player(lab).play(steps)
