"""What changes the times and the inodes of a project's files, but not their contents."""

import contextlib
import os
import shutil
import signal

from files import has_rows

from commands import command


@contextlib.contextmanager
def files_of(lab, step, what):
    """Yields the files in a place. The laptop is stopped, so that no download replaces one."""
    lab.machines.open(step.machine)
    lab.say(f"on {step.machine}, {what} {step.target}")
    lab.counts["touched places"] += 1
    lab.machines.signal_all(step.machine, signal.SIGSTOP)
    try:
        found = (lab.machines.project(step.machine) / step.target).glob("**/*")
        regular = [path for path in found if path.is_file() and not path.is_symlink()]
        yield [path for path in regular if not path.name.startswith(".")]
    finally:
        lab.machines.signal_all(step.machine, signal.SIGCONT)


@command("chmod", None, types=())
def chmod(lab, step):
    """The modes are the same again afterwards, because the judge compares them."""
    with files_of(lab, step, "chmod -R changes") as paths:
        for path in paths:
            mode = path.stat().st_mode
            path.chmod(mode ^ 0o020)
            path.chmod(mode)


@command("touch", None, types=())
def touch(lab, step):
    with files_of(lab, step, "touch changes the times in") as paths:
        for path in paths:
            path.touch()


@command("hard-links", None, types=())
def link(lab, step):
    """The links are outside of the home directory, where the judge looks for no result."""
    copy = lab.root / f"links-{lab.step_number}"
    copy.mkdir()
    with files_of(lab, step, "cp -al copies") as paths:
        for number, path in enumerate(paths):
            os.link(path, copy / str(number))


@command("restore", None, types=())
def restore(lab, step):
    """Each file is replaced by a copy with a new time. A download may be appending to a log."""
    with files_of(lab, step, "a copy takes the place of") as paths:
        for path in paths:
            if not has_rows(path.name):
                os.replace(shutil.copy(path, lab.root / "restored"), path)
