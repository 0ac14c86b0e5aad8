"""What a job has written, and what a service has stored, reaches its user, also after a failure.

Results that `run` or `wait` has announced must be at their paths. Others may be at the same path in
any copy on the user's machines, after `pull` if necessary, and may have the suffix of a conflict.
"""

import files
from causes import has_flooded
from copies import SUFFIX
from excuses import allow
from files import unit_of, without_mode


def owned(lab, user):
    """The path within its project or copy, and the content, of each file on a user's machines."""
    found = set()
    for machine in (f"{user}1", f"{user}2"):
        for path, value in files.items(lab.root / "disks", machine).items():
            in_home = SUFFIX.sub("", path).partition("/")[2]
            # A place that is a link leads into the home directory.
            is_linked = files.place_of(in_home) in files.PLACES
            found.add((in_home if is_linked else in_home.partition("/")[2], without_mode(value)))
    return found


def final_versions(lab, reference):
    """The last version of each item whose writer has started."""
    last = {}
    for version in reference.all_versions():
        writer = version.writer
        if writer.step.command == "edit" or lab.witnesses.events("started", writer.name):
            last[version.item] = version
    return [version for version in last.values() if not allow(lab, "given up", version.is_given_up)]


def written(lab, version):
    """What the writer has really written. That differs from the local value after a warning."""
    writes = lab.witnesses.events("wrote", version.writer.name)
    values = [it["items"][version.item] for it in writes if version.item in it["items"]]
    return values[-1] if values else None


def check_path(lab, version):
    project, unit = lab.machines.project(version.writer.machine), unit_of(version.item)
    if (found := files.items(project, unit).get(version.item)) != version.value:
        details = f"{version.item} is {found}, but locally {version.value}, from {version.writer}"
        lab.fault("the project differs from the local directory", details)


def check_anywhere(lab, user, versions):
    def missing():
        contents = owned(lab, user)
        values = [(it, written(lab, it)) for it in versions]
        files_only = [it for it in values if it[1] and not it[1].startswith(("folder", "link"))]
        return [
            (version, value)
            for version, value in files_only
            if (version.item, without_mode(value)) not in contents
        ]

    for job in sorted({version.writer for version, _ in missing()}, key=lambda it: it.typed_at):
        # Only `--all` gets the shards of a checkpoint that one node has not finished.
        every_part = ["--all"] * bool(job.step.values("--nodes"))
        lab.type(job.machine, "pull", job.handle, f"--to=../rescued-{job.name}", *every_part)
    for version, value in missing():
        kind = "the data of a service is lost" if version.writer.lineage else "a result is lost"
        lab.fault(kind, f"no machine has {version.item} of {version.writer}: {value}")


def check(lab):
    for user, reference in lab.references.items():
        elsewhere = []
        for version in final_versions(lab, reference):
            if version.home_at is not None and unit_of(version.item) not in reference.diverged:
                check_path(lab, version)
                lab.counts["results compared"] += 1
            elif not allow(lab, "files of a flood", has_flooded(lab, version.writer)):
                elsewhere.append(version)
                lab.counts["results searched"] += 1
        check_anywhere(lab, user, elsewhere)
