"""`pull`, `cp` and `clean`."""

import files
from excuses import allow
from options import JOBS

from commands import command, job_command, one_of


def draw_destination(drawing):
    return [f"--to=../backup{len(drawing.steps)}"] * drawing.chance(0.6)


@job_command("pull", one_of(*JOBS, "serve", "call", words=draw_destination), weight=4, share=0.7)
def pull(lab, step, job):
    project, reference = lab.machines.project(step.machine), lab.references[step.user]
    before, now = files.all_items(project, files.FOLDERS), lab.witnesses.now()
    lab.type_about(job, step.machine, "pull", job.handle, *step.options)
    job.is_pulled |= not step.values("--to")
    job.has_backup |= bool(step.values("--to"))
    after, local = files.all_items(project, files.FOLDERS), files.all_items(reference.folder)

    for item, value in after.items():
        if value in (before.get(item), local.get(item)):
            continue
        history = values_of(reference, item)
        if before.get(item) in history and value in history[: history.index(before[item])]:
            lab.fault("pull replaces a file by an older one", f"{item} has become {value}")
        elif allow(lab, "pulled old file", value in history):
            reference.diverge([files.unit_of(item)], now)


def values_of(reference, item):
    """The contents that an item has had in the local directory, the oldest first."""
    versions = reference.versions[files.unit_of(item)]
    values = [
        reference.initial.get(item),
        *(version.value for version in versions if version.item == item),
    ]
    # A content that has returned counts as late.
    return list(dict.fromkeys(filter(None, reversed(values))))[::-1]


@job_command("cp", one_of(*JOBS, "serve", words=lambda it: [it.choice(it.places)]), share=0.3)
def copy(lab, step, job):
    copies = f"copies{lab.step_number}"
    (lab.machines.home(step.machine) / copies).mkdir()
    for place in step.actions:
        lab.type_about(job, step.machine, "cp", f"{job.handle}:{place}", f"../{copies}")


def draw_clean(drawing):
    if not drawing.earlier(*JOBS, "serve"):
        return None
    if not drawing.sometimes("clean more", 0.4, 0.4):
        return ["-"]
    job = drawing.recent(*JOBS, "serve") if drawing.chance(0.7) else None
    return [job or "-", *["--all"] * (not job), *["--yes"] * drawing.chance(0.5)]


@command("clean", draw_clean, weight=3, share=0.7)
def clean(lab, step):
    job, now = lab.jobs.get(step.target), lab.witnesses.now()
    if step.target != "-" and not job:
        return
    lab.type(step.machine, "clean", *([job.handle] if job else []), *step.options)
    for cleaned in [job] if job else lab.jobs_of(step.user):
        cleaned.disturbances["clean"] += 1
    if step.values("--yes") and (job or step.values("--all")):
        own = lab.jobs_of(step.user)
        shared = {place for it in own for place in it.shared} | set(files.DATABASES)
        # The files of a job include its shared paths, with what other jobs have written there.
        meant = [it for it in own if not job or it is job or it.named & job.named & shared]
        lab.give_up([it for it in meant if lab.witnesses.events("started", it.name)], now)
