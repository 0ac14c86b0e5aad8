"""The judge of a session: it follows the laptop's copy of a project and the job's copy.

Each written text is unique and names its author. Both copies are read before each change. So a
difference between two readings is the work of gpuvine, and needs a change on the other side.
"""

import re
from collections import defaultdict
from functools import partial

from editing import overlap
from excuses import allow

INITIAL = {
    path: f"the first {path}\n"
    for path in ("README", "main.py", "notes.txt", "lib/a.py", "runs/best.pt")
}
# A result gets such a suffix if the user's file has to stay. It has the job's number or its id.
SUFFIX = re.compile(r"\.job-[\w-]+")


def is_code(path):
    return path.endswith(".py")


class Copy:
    """One side's files. A value is the text of a file, or None if there is no file."""

    def __init__(self):
        self.files = dict(INITIAL)
        # The values that this side has written and should still have.
        self.own = {}
        # All values that this side has written, and those that may still reach the other side.
        self.history = defaultdict(list)
        self.under_way = defaultdict(list)
        # Each text that this side has ever had, and those that it has overwritten or deleted itself.
        self.seen = set(INITIAL.values())
        self.discarded = set()

    def write(self, path, value):
        """Returns the new values of all paths that the change concerns."""
        replaced = [it for it in self.files if overlap(it, path)]
        if value is None:
            replaced = [it for it in replaced if it.startswith(path)]
        self.discarded.update(self.files[it] for it in replaced)
        changes = dict.fromkeys(replaced) | {path: value}
        for changed, new in changes.items():
            self.put(changed, new)
            self.own[changed] = new
            self.history[changed].append(new)
        return changes

    def put(self, path, value):
        self.files.pop(path, None)
        if value is not None:
            self.files[path] = value
            self.seen.add(value)

    def arrivals(self, found, may_be_half_saved):
        """Yields each changed path with its new value, and this side's own text that is gone."""
        for path in sorted({*self.files, *found}):
            value = found.get(path)
            if value == "" and may_be_half_saved(path):
                continue
            if value != self.files.get(path):
                self.put(path, value)
                yield path, value, self.own.pop(path, None)

    def deliver(self, path, value):
        """Returns whether a value was under way. No older value may arrive after it."""
        values = self.under_way[path]
        if value not in values:
            return False
        del values[: values.index(value) + 1]
        return True

    def touched(self, path):
        """The paths at, above and below a path that this side has changed."""
        return {it for it, values in self.history.items() if values and overlap(it, path)}

    def has_written(self, text):
        return text is not None and any(text in values for values in self.history.values())


class Copies:
    def __init__(self, step, fault, lab):
        self.is_inferred = step.is_auto and not step.has_out
        self.out = "." if self.is_inferred else "".join(step.values("--out"))
        self.brings_new_files = not self.out and not step.values("--no-auto")
        # What such a job brings at its end.
        self.new_files = set()
        self.fault = fault
        self.lab = lab
        self.laptop, self.job = Copy(), Copy()
        # The edits that nobody has asked to send yet.
        self.unsent = []
        # What the job must have after the next transfer.
        self.due = {}
        # The result that has last arrived for each path, and those that have arrived once more
        # while the job was changing them.
        self.downloaded = {}
        self.overtaken = {}
        # What the laptop had at the last `sync`.
        self.synced = {}

    def is_result(self, path):
        if self.is_inferred:
            return not is_code(path)
        return self.out == "." or path.startswith(f"{self.out}/") or path in self.new_files

    def keeps_code_at(self, path):
        """With `--auto`, no result takes the place of a directory that has code."""
        return self.is_inferred and any(
            is_code(it) and overlap(it, path) for it in self.laptop.files
        )

    def expect_new_files(self):
        """The job has ended, and the laptop has not changed since it was last read."""
        for path, value in self.job.own.items() if self.brings_new_files else ():
            if (
                value
                and not is_code(path)
                and not any(overlap(path, it) for it in self.laptop.files)
            ):
                self.new_files.add(path)

    def takes_edits(self, path):
        return self.out == "." or not self.is_result(path) or is_code(path)

    def edit(self, path, value):
        is_new = value not in self.laptop.seen
        for changed, new in self.laptop.write(path, value).items():
            if not self.takes_edits(changed):
                continue
            self.unsent.append((changed, new))
            if new is None:
                # The user has given up the job's version, so a later file is no edit of it.
                self.synced.pop(changed, None)
            touched = self.job.touched(changed)
            # The job has deleted its file, or `sync` has found that file on the laptop.
            is_free = self.job.own.get(changed) in (None, self.synced.get(changed))
            if not touched or touched == {changed} and is_free and is_new and new:
                self.due[changed] = new
            else:
                self.due.pop(changed, None)
                allow(self.lab, "edit in conflict")

    def work(self, path, value):
        for changed, new in self.job.write(path, value).items():
            self.due = {it: due for it, due in self.due.items() if not overlap(it, changed)}
            if self.is_result(changed):
                self.job.under_way[changed].append(new)

    def allow_sending(self):
        for path, value in self.unsent:
            self.laptop.under_way[path].append(value)
        self.unsent = []

    def missing_edits(self):
        return {path: due for path, due in self.due.items() if self.job.files.get(path) != due}

    def refused_edits(self):
        """The paths at which each side has written a text that the other side has never had."""
        edited = [it for it, text in self.laptop.own.items() if text and text not in self.job.seen]
        written = [it for it, text in self.job.own.items() if text and text not in self.laptop.seen]
        return [path for path in edited if path in written and self.takes_edits(path)]

    def is_download_blocked(self):
        """Whether the user has put a file where the job has a directory of results."""
        folders = {path.rpartition("/")[0] for path in self.job.history if self.is_result(path)}
        return any(map(self.laptop.own.get, folders))

    def is_saving(self, sender, path):
        return allow(self.lab, "half-saved file", any(sender.under_way[SUFFIX.sub("", path)]))

    def see_job(self, found):
        for path, value, replaced in self.job.arrivals(found, partial(self.is_saving, self.laptop)):
            details = f"{path} in the job has become {value!r}"
            if replaced and replaced not in self.laptop.seen:
                self.fault("a job loses a file that it has written", f"{details}: {replaced!r}")
            elif self.laptop.deliver(path, value):
                self.lab.counts["edits arrived"] += 1
            elif self.job.has_written(value):
                self.fault("a result returns to its job", details)
            else:
                self.fault("a job does not keep its files", details)

    def see_laptop(self, found):
        for path, value, replaced in self.laptop.arrivals(found, partial(self.is_saving, self.job)):
            details, source = f"{path} on the laptop has become {value!r}", SUFFIX.sub("", path)
            # A result may be downloaded again, and a renamed result may be removed.
            is_current = self.is_result(source) and (source, value) in self.job.own.items()
            is_removed_copy = source != path and value is None
            if replaced and replaced not in self.job.seen:
                self.fault("a user loses an edit", f"{details}: {replaced!r}")
            elif is_removed_copy or self.job.deliver(source, value) or is_current:
                self.lab.counts["results of sessions arrived"] += 1
                if not is_removed_copy:
                    self.downloaded[source] = value
            elif value and self.downloaded.get(source) == value:
                self.overtaken[path] = value
            elif self.laptop.has_written(value):
                self.fault("an edit returns to the laptop", details)
            else:
                self.fault("a laptop does not keep its files", details)
