"""The last files of a session's job reach its user. `copies.py` has judged each step before."""

import editing
from lab import ENDED
from machines import soon


def check_paths(session):
    """A result is at its path, unless the user has changed that path too, or code is in its way."""
    copies = session.copies
    for path, value in copies.job.own.items():
        found = copies.laptop.files.get(path)
        is_taken = copies.laptop.touched(path) or copies.keeps_code_at(path)
        if copies.is_result(path) and not is_taken and found != value:
            session.fault("a result is not at its path", f"{path} is {found!r}, not {value!r}")
    for path, value in copies.overtaken.items():
        if copies.laptop.files.get(path) == value:
            session.fault("an outdated result stays", f"{path} is {value!r}")


def check_anywhere(lab, session):
    copies = session.copies
    # The user may have overwritten or deleted a result that had arrived.
    kept = {*copies.laptop.files.values(), *copies.laptop.discarded}
    if not (missing := set(filter(None, copies.job.own.values())) - kept):
        return
    lab.machines.open(session.machine)
    view = f"jobs/{session.name}"
    soon(lambda: lab.machines.get(session.machine, view).get("state") in ENDED, pause=0.3)
    rescued = session.project.with_name(f"rescued-{session.name}")
    session.type("pull", "--all", session.name, f"--to=../{rescued.name}")
    pulled = set(editing.contents(rescued).values())
    if lost := missing - pulled:
        session.fault("a result is lost", str(lost))
    if edits := list(filter(copies.laptop.has_written, pulled)):
        session.fault("an edit returns to the laptop", f"pull has brought {edits}")


def check(lab):
    for session in lab.sessions.values():
        session.end()
        if len(lab.witnesses.events("started", session.name)) > 1:
            session.fault("a job has run twice", "no step has restarted it")
        if session.has_succeeded:
            check_paths(session)
        check_anywhere(lab, session)
