"""A job without results replaces and deletes only unedited results, and creates no program.

With `--no-auto`, it creates nothing. `results.py` checks that the new files of other jobs arrive.
"""

from itertools import takewhile

import files
from excuses import allow


def check_unit(lab, reference, unit, machine):
    """Judges a unit that only jobs without results have changed since it was last on the machine."""
    history = reference.versions[unit]
    home = [*takewhile(lambda it: it.home_at is not None and it.writer.machine == machine, history)]
    writers = {version.writer for version in history[len(home) :]}
    if not writers or any(it.named for it in writers) or home and unit in reference.diverged:
        return
    # A job starts with the files of the jobs that it waits for.
    holders = writers | {job for job in lab.jobs.values() if job.awaited & writers}
    is_asked = any(job.is_pulled or files.place_of(unit) in job.named for job in holders)
    if allow(lab, "files of a job were asked for", is_asked):
        return

    values = {item: it for item, it in reference.initial.items() if files.unit_of(item) == unit}
    values |= {version.item: version.value for version in home}
    kept = {item: value for item, value in values.items() if value}
    last_commands = {version.item: version.writer.step.command for version in home}
    is_download = home and all(last_commands.get(item, "edit") != "edit" for item in kept)
    found = files.items(lab.machines.project(machine), unit)
    brings_new_files = any(job.brings_new_files and job.machine == machine for job in holders)
    lab.counts["units without results compared"] += 1
    for item in sorted({*kept, *found}):
        value = found.get(item)
        details = f"{item} on {machine} is {value}, not {kept.get(item)}, after {writers}"
        if value == kept.get(item):
            continue
        if not files.is_free(item, kept) and not allow(
            lab, "result of an earlier plain job", is_download
        ):
            lab.fault("a job without results changes a local file", details)
        elif not brings_new_files or files.is_program(value):
            lab.fault("a file arrives unasked", details)


def check(lab):
    for reference in lab.references.values():
        for unit, history in reference.versions.items():
            for machine in sorted({version.writer.machine for version in history}):
                check_unit(lab, reference, unit, machine)
