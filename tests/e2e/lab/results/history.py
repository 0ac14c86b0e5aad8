"""What the jobs have recorded about their files, and what the laptop has had at each look."""

import os
import re
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from mesh import Process
from plan import Step
from trainer import Files, files_in
from witnesses import Witnesses

# What gpuvine adds to a name when it keeps both versions.
SUFFIX = re.compile(r"\.job-[^/]*")


def is_within(path: str, place: str) -> bool:
    return not is_outside(path) if place == "." else f"{path}/".startswith(f"{place}/")


def is_outside(path: str) -> bool:
    return path.startswith(("../", "/"))


def is_scratch(path: str) -> bool:
    """In /tmp, gpuvine promises to keep only weights."""
    return path.startswith("/tmp/") and not path.endswith(".pt")


def author_of(mark: str) -> str:
    """The name of a job, or `user`."""
    return mark.split()[1].partition(".")[0]


@dataclass(eq=False)
class Job:
    step: Step
    project: Path
    witnesses: Witnesses
    # The laptop's files when the job was submitted, by their paths in the home folder.
    laptop_before: Files
    # The jobs that had ended by then.
    earlier: list["Job"]
    submission: Process
    id: str = ""
    has_ended: bool = False
    is_cancelled: bool = False
    is_reported: bool = False
    # Whether the user has asked for its files with `pull` or `cp`.
    is_fetched: bool = False
    # Whether the user has deleted the index, or has left the project for a copy, since its start.
    is_forgotten: bool = False
    # The paths that the user or another job has changed while the job ran.
    contested: set[str] = field(default_factory=set)

    @property
    def name(self) -> str:
        return self.step.target

    @property
    def indexes(self) -> list[str]:
        return ["0", "1", "2"] if self.step.values("--array") else [""]

    @property
    def is_detached(self) -> bool:
        return "--detach" in self.step.words or len(self.indexes) > 1

    @property
    def has_succeeded(self) -> bool:
        return self.has_ended and not self.is_cancelled and "fail" not in self.step.words

    def has_out_for(self, path: str) -> bool:
        return any(is_within(path, place) for place in self.step.values("--out"))

    def names(self, path: str) -> bool:
        """Whether its command names a folder above the path."""
        return any(is_within(path, place) for _, place in named_places(self.step, ".."))

    def is_behind_link(self, path: str) -> bool:
        return (self.project / path.split("/")[0]).is_symlink()

    def states(self) -> list[list[Files]]:
        """For each element, its files at its start and after each action."""
        kinds = ("started", "waits", "acted", "done")
        events = [event for kind in kinds for event in self.witnesses.events(kind, self.name)]
        by_index: dict[str, list[Files]] = {}
        for event in sorted(events, key=lambda event: event["at"]):
            by_index.setdefault(event["index"], []).append(event["files"])
        return list(by_index.values())

    def given(self) -> Files:
        return next((states[0] for states in self.states()), {})

    def left(self) -> set[tuple[str, str]]:
        """The path and the mark of each file that it has written or moved, and not removed."""
        return {item for states in self.states() for item in states[-1].items() - states[0].items()}

    def transitions(self) -> list[tuple[Files, Files]]:
        """Its files before and after each action."""
        return [pair for states in self.states() for pair in pairwise(states)]

    def changed(self) -> set[str]:
        return {path for old, new in self.transitions() for path, _ in old.items() ^ new.items()}

    def displaced(self) -> set[str]:
        """The marks of the files that it has had, and has replaced, deleted or moved."""
        return {mark for old, new in self.transitions() for _, mark in old.items() - new.items()}

    def destroyed(self) -> set[str]:
        """The same without the files that it has moved to a place where they are kept."""
        marks = set()
        for old, new in self.transitions():
            kept = {mark for path, mark in new.items() if not is_scratch(path)}
            marks |= {mark for _, mark in old.items() - new.items()} - kept
        return marks


def named_places(step: Step, home: str) -> list[tuple[str, str]]:
    """The option and the path of each word such as `names:--outdir:~/exp`."""
    words = [word.split(":") for word in step.words if word.startswith("names:")]
    return [(option, path.replace("~", home)) for _, option, path in words]


@dataclass
class History:
    home: Path
    jobs: dict[str, Job] = field(default_factory=dict)
    # The laptop's files at the last look, by their paths in the home folder.
    laptop: Files = field(default_factory=dict)
    # The marks of all files that the laptop has ever had.
    arrived: set[str] = field(default_factory=set)
    # The result at each path, if all jobs had run in one local directory. A path is missing if
    # the table of results allows several answers, for example after an edit.
    latest: dict[str, tuple[str, Job]] = field(default_factory=dict)
    # The paths that the user has changed since the first job.
    edited: set[str] = field(default_factory=set)

    def look(self) -> Files:
        files = files_in(str(self.home))
        self.arrived.update(files.values())
        return files

    def real(self, project: Path, path: str) -> str:
        """The path in the home folder for a path of the plan."""
        found = self.home / path[1:] if path.startswith("/") else project / path
        return os.path.relpath(os.path.realpath(found), self.home)

    def destroyed(self) -> set[str]:
        return {mark for job in self.jobs.values() for mark in job.destroyed()}

    def note_edit(self, places: list[str]) -> None:
        self.edited.update(places if self.jobs else [])
        for job in self.jobs.values():
            job.contested.update(places)
        for path in [path for path in self.latest if any(is_within(path, it) for it in places)]:
            del self.latest[path]

    def note_end(self, job: Job) -> None:
        job.has_ended = True
        for other in self.jobs.values():
            if other is not job and other not in job.earlier:
                job.contested |= other.changed()
                other.contested |= job.changed()
        for path in job.changed():
            self.latest.pop(path, None)

        left = job.left()
        paths = [path for path, _ in left]
        given = job.given()
        # Files that are saved together have one fate.
        unclear = {os.path.dirname(it) for it in paths if not self.is_free(job, it, given.get(it))}
        for path, mark in left:
            if (
                job.has_succeeded
                and paths.count(path) == 1
                and os.path.dirname(path) not in unclear
            ):
                self.latest[path] = mark, job

    def is_free(self, job: Job, path: str, given: str | None) -> bool:
        """Whether the table of results gives the path to the job's file."""
        if any(is_within(path, place) for place in job.contested):
            return False
        local = job.laptop_before.get(self.real(job.project, path))
        if local == given:
            return True
        if any(is_within(path, place) for place in self.edited):
            return False
        return local is None or self.is_download(job, path, local)

    def is_download(self, job: Job, path: str, mark: str) -> bool:
        """Whether gpuvine has to know that a file is the unedited result of an earlier job."""
        writers = [other for other in job.earlier if (path, mark) in other.left()]
        is_edited = any(is_within(path, place) for place in self.edited)
        return not is_edited and any(not other.is_forgotten for other in writers)
