"""The rules. Each yields the kind and the details of its faults.

Excuses come from the plan and from the jobs' own records. gpuvine's output is read only where a
rule demands a message.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePath

from trainer import CUT, PARTS, STARTED, Files

from results.drawing import CODE_NAMES, HIDDEN_NAMES
from results.history import SUFFIX, History, Job, author_of, is_outside, is_scratch, is_within

# The small limits for the files of a job without `--out`, and for the files that a job starts with.
NEW_BYTES_MAX, NEW_FILES_MAX = 200_000, 100
START_BYTES_MAX, START_FILES_MAX = 500_000, 500
# A larger input is sent as data.
DATA_BYTES_MIN, DATA_FILES_MIN = 100_000, 20
BUILD_FOLDERS = ("dist", "build")
# How gpuvine calls the folders above the outside paths. `ada` is the home folder.
OUTSIDE_PLACE = r"/(tmp|job-tmp(-\d+)?|beside-project-[^/]*(/ada)?|\.gpuvine_outside(/[^/]*)?)$"

Faults = Iterator[tuple[str, str]]


def exceeds(marks: list[str], bytes_max: int, files_max: int) -> bool:
    sizes = [int(mark.removesuffix(CUT).split()[-1]) for mark in marks]
    return sum(sizes) > bytes_max or len(sizes) > files_max


def mentions(line: str, path: str) -> bool:
    """Whether a line has the path or a folder above it, or says that there are more paths."""
    # A reason in parentheses may have a word such as `data`.
    words = re.findall(r"[^\s,;:`'\"]+", re.sub(r"\(.*?\)", "", line))
    ends = tuple(f"/{word.rstrip('/')}" for word in words)
    # gpuvine has several spellings for the beginning of an outside path.
    inner = PurePath("/", path.removeprefix("../").removeprefix("/tmp/"))
    is_named = any(
        end.endswith(str(above)) for above in [inner, *inner.parents][:-1] for end in ends
    )
    has_place = is_outside(path) and any(re.search(OUTSIDE_PLACE, end) for end in ends)
    return is_named or has_place or bool(re.search(r"(\d|and) more\b", line))


def is_about(line: str, job: Job) -> bool:
    return job.id in line or bool(re.search(rf"\b{job.name}\b", line))


def missing(history: History, job: Job) -> list[tuple[str, str]]:
    """The files that the job has left, that no later job has destroyed, and that never arrived."""
    settled = history.arrived | history.destroyed()
    files = [(path, mark) for path, mark in job.left() if mark not in settled]
    files = [(path, mark) for path, mark in files if not is_scratch(path)]
    return sorted((path, mark) for path, mark in files if not mark.endswith(CUT))


def kept_files_are_named(history: History, job: Job, output: str) -> Faults:
    lines = [line for line in output.splitlines() if is_about(line, job)]
    # A local run would fail too if its user swapped a link while it writes there.
    is_linked = any(job.is_behind_link(path) for path, _ in job.left())
    if is_linked and any(re.search("not here yet.*No such file", line) for line in lines):
        return
    # The list of what was received names folders too.
    lines = [re.sub(r"received [^;]*", "", line) for line in lines if re.search("pull|left", line)]
    for path, _ in missing(history, job):
        if not any(mentions(line, path) for line in lines):
            yield "a file is neither here nor named", f"{path} of {job.name}"


def nothing_vanishes(history: History, job: Job) -> Faults:
    """Applies after `pull`."""
    for path, _ in missing(history, job):
        yield "a file of a job vanishes", f"{path} of {job.name}"


def local_files_stay(history: History, now: Files) -> Faults:
    """A file loses its name only to a job that had it, or as a stale result that stays beside."""
    displaced = {mark for job in history.jobs.values() for mark in job.displaced()}
    may_go, present = history.destroyed(), set(now.values())

    for path, old in history.laptop.items() - now.items():
        new = now.get(path)
        # A local run would also reuse the name of a file that it has moved, or move its own result.
        # `nothing_vanishes` looks for the moved file.
        is_moved = any(
            old in job.displaced() and job.name in map(author_of, filter(None, (old, new)))
            for job in history.jobs.values()
        )
        if old not in may_go and old not in present and not old.endswith(CUT) and not is_moved:
            yield "a local file vanishes", f"{path} was `{old}`, and is `{new}`"
        elif (
            old not in displaced and not is_stale(history, old) and not gives_way(history, old, new)
        ):
            yield "a local file loses its name", f"{path} was `{old}`, and is `{new}`"


def is_stale(history: History, mark: str) -> bool:
    """Whether a file is a result, and a job that was submitted later has changed its folder."""
    for job in history.jobs.values():
        folders = {os.path.dirname(path) for path in job.changed()}
        results = (item for other in job.earlier for item in other.left())
        if any(found == mark and os.path.dirname(path) in folders for path, found in results):
            return True
    return False


def gives_way(history: History, old: str, new: str | None) -> bool:
    """As in 0.4.0, `pull` gives a file the name of one that another job has brought unasked."""
    writer, pulled = (history.jobs.get(author_of(mark or old)) for mark in (old, new))
    is_unasked = writer and not writer.step.is_auto and not writer.step.has_out
    return bool(is_unasked and pulled and pulled is not writer and pulled.is_fetched)


def mixtures(files: Files) -> Iterator[tuple[str, str, str]]:
    """The folders whose two parts are from different saves, and the marks of these parts."""
    for path, first in files.items():
        folder, name = os.path.split(path)
        second = files.get(f"{folder}/{PARTS[1]}")
        if name == PARTS[0] and second and first.split()[1:3] != second.split()[1:3]:
            yield folder, first, second


def checkpoints_are_whole(history: History, now: Files) -> Faults:
    # The user may ask for the files of a save that was cut off.
    asked = {job.name for job in history.jobs.values() if job.is_fetched and job.is_cancelled}
    for folder, *marks in mixtures(now):
        if not asked & {author_of(mark) for mark in marks}:
            yield "a checkpoint is a mixture", f"{folder} has {marks}"
    for path, mark in now.items():
        old = history.laptop.get(path, CUT)
        # A local run would also move a cut file that it finds.
        is_new = mark not in history.laptop.values()
        if mark.endswith(CUT) and not old.endswith(CUT) and is_new and author_of(mark) not in asked:
            yield "a checkpoint is a mixture", f"{path} was `{old}`, and is `{mark}`"


def may_be_kept(history: History, job: Job, path: str) -> bool:
    """Whether the plan has a reason why a file that gets the name arrives only with `pull`."""
    if job.has_out_for(path):
        # `--out .` follows no link.
        return job.has_out_for(".") and job.is_behind_link(path)
    if job.step.has_out or is_outside(path) or path.split("/")[0] in BUILD_FOLDERS:
        return True
    if job.is_behind_link(path) or path.endswith((*CODE_NAMES, *HIDDEN_NAMES)):
        return True

    if job.step.is_auto:
        # The folder may have been sent as data.
        top = history.real(job.project, path.split("/")[0])
        inputs = [mark for path, mark in job.laptop_before.items() if is_within(path, top)]
        return exceeds(inputs, DATA_BYTES_MIN, DATA_FILES_MIN)
    local = job.laptop_before.get(history.real(job.project, path))
    return local is not None and not history.is_download(job, path, local)


def results_get_their_names(history: History, job: Job) -> Faults:
    now = history.look()
    own = {path: mark for path, (mark, writer) in history.latest.items() if writer is job}
    # A job that runs now may already have replaced them.
    displaced = {mark for other in history.jobs.values() for mark in other.displaced()}
    left, given = job.left(), job.given()
    is_large = exceeds([mark for _, mark in left], NEW_BYTES_MAX, NEW_FILES_MAX)
    is_limited = is_large and not job.step.is_auto and not job.step.has_out
    kept = {os.path.dirname(path) for path, _ in left if may_be_kept(history, job, path)}
    beside = {(SUFFIX.sub("", path), mark) for path, mark in now.items()}
    running = [other for other in history.jobs.values() if not other.has_ended]
    changing = {path for other in running for path in other.changed()}

    for path, mark in sorted(own.items()):
        real = history.real(job.project, path)
        local = now.get(real)
        if local == mark or mark in displaced or path in changing:
            continue
        # `pull` may have brought another job's file since the submission.
        if local and local != given.get(path) and not history.is_download(job, path, local):
            continue
        details = f"{path} of {job.name}; the laptop has `{local}`"
        if (real, mark) in beside:
            yield "a result does not get its name", details
        elif not is_limited and os.path.dirname(path) not in kept:
            yield "a result does not arrive", details


def code_waits_for_pull(history: History, job: Job) -> Faults:
    left = job.left()
    checkpoints = {os.path.dirname(path) for path, _ in left if path.endswith((".pt", ".bin"))}
    for path, mark in sorted(left):
        folder, name = os.path.split(path)
        is_asked = any(it.is_fetched or it.has_out_for(path) for it in history.jobs.values())
        # `--out .` includes the folders in which a node keeps the files from outside.
        is_asked = is_asked or job.has_out_for(".")
        is_unasked = (
            name in CODE_NAMES and not is_asked and (not folder or folder not in checkpoints)
        )
        if is_unasked and author_of(mark) == job.name and mark in history.arrived:
            yield "code arrives unasked", f"{path} of {job.name}"


def starts_with_results(history: History, job: Job, expected: dict[str, tuple[str, Job]]) -> Faults:
    """`expected` is `History.latest` at the submission."""
    given = job.given()
    local = {path: job.laptop_before.get(history.real(job.project, path)) for path in given}
    for folder, *parts in mixtures(given):
        if parts != [local[f"{folder}/{name}"] for name in PARTS]:
            yield "a job starts with a mixture", f"{job.name} has {parts} in {folder}"
    for path, mark in given.items():
        if mark.endswith(CUT) and not (local[path] or CUT).endswith(CUT):
            yield "a job starts with a mixture", f"{job.name} has `{mark}` at {path}"

    lines = job.submission.stderr.partition(STARTED)[0].splitlines()
    marks = [mark for mark, _ in expected.values()] + list(job.laptop_before.values())
    is_large = exceeds(list(set(marks)), START_BYTES_MAX, START_FILES_MAX)
    # A list of omitted paths is routine. It counts only above a limit, and for the links that
    # `--out .` does not follow.
    has_cause = is_large or job.has_out_for(".") and any(map(job.is_behind_link, expected))
    warning = "without|not with|starts with your" + "|left out|leaves? out|not sent" * has_cause
    warnings = [line for line in lines if re.search(warning, line)]

    for path, (mark, writer) in sorted(expected.items()):
        if is_outside(path):
            is_known = writer.has_out_for(path) or writer.names(path) and writer.step.is_auto
            is_inferred = job.names(path)
        else:
            is_known = is_inferred = True
        is_wanted = (
            job.has_out_for(path) or job.step.is_auto and not job.step.has_out and is_inferred
        )
        is_told = any(mentions(line, path) or is_about(line, writer) for line in warnings)
        if is_known and is_wanted and given.get(path) != mark and not is_told:
            details = f"{job.name} has `{given.get(path)}` at {path}, and not `{mark}`"
            yield "a job starts without an earlier result", details


def copy_has_files(history: History, job: Job, project: Path, place: str) -> Faults:
    """Applies after a `cp` that has succeeded.

    Like `cp -r`, it may put a folder into an existing one, unless that hides a stale result. In a
    folder of the user, in a copy of the project, or without an index, such a result is a file like
    any other.
    """
    now = history.look()
    earlier = {other.name for other in job.earlier if not other.is_forgotten}
    folder = history.real(project, place)
    if any(is_within(path, folder) and author_of(mark) == "user" for path, mark in now.items()):
        earlier.clear()
    for path, mark in sorted(job.left()):
        found, nested = (now.get(history.real(project, it)) for it in (path, f"{place}/{path}"))
        is_copied = found == mark or nested == mark and not (found and author_of(found) in earlier)
        if is_within(path, place) and job.has_succeeded and not is_copied:
            yield "cp does not bring a file", f"{path} of {job.name}; the laptop has `{found}`"
