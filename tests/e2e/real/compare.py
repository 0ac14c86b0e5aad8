"""Reads what programs leave in a project, without what differs between any two local runs."""

import hashlib
import os
import re

from tensorboard.backend.event_processing.event_file_loader import LegacyEventFileLoader

# Times, host names, process ids and random ids.
VARYING = [
    (r"tfevents\.\d+\..*", "tfevents"),
    (r"\d{4}-\d\d-\d\d/\d\d-\d\d-\d\d", "DATE/TIME"),
    (r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d+", "TIME"),
    (r"run-\d{8}_\d{6}-", "run-TIME-"),
    (r"('train_(runtime|\w+_per_second)': )[^,]+", r"\1SPEED"),
]


def steady(text):
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text)
    return text


def scalars(path):
    events = LegacyEventFileLoader(str(path)).Load()
    return [(it.step, value.tag, value.simple_value) for it in events for value in it.summary.value]


def content(path):
    if path.is_symlink():
        return f"link to {steady(os.readlink(path))}"
    if "tfevents" in path.name:
        return scalars(path)
    if path.suffix == ".wandb" or path.match("wandb/*/logs/*"):
        # Full of times and process ids. The test of wandb reads the records.
        return "a log"
    if path.suffix in (".csv", ".json", ".log", ".txt", ".yaml") and path.stat().st_size < 20_000:
        return steady(path.read_text())
    return hashlib.sha256(path.read_bytes()).hexdigest()


def files(project):
    """The contents by name. Names that differ only in their times share a list, oldest first."""
    found = {}
    for path in sorted(project.rglob("*")):
        name = path.relative_to(project)
        if {".git", "__pycache__"} & set(name.parts):
            continue
        if path.is_symlink() and not path.resolve().is_relative_to(project):
            # gpuvine names such a link and leaves it on the node.
            continue
        if path.is_symlink() or path.is_file():
            found.setdefault(steady(str(name)), []).append(content(path))
    return found
