"""Plays a plan on a new mesh, and shrinks a plan that fails."""

import dataclasses
import json
import subprocess
import sys
import tempfile
from pathlib import Path

from mesh import remove_folder

ISOLATED = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
SECONDS_MAX = 900


@dataclasses.dataclass
class Verdict:
    steps: list
    folder: Path
    # The first details of each kind of fault.
    faults: dict
    story: str = ""
    counts: dict = dataclasses.field(default_factory=dict)
    # The commands of gpuvine that were typed. `--sync` counts as `sync`.
    typed: list = dataclasses.field(default_factory=list)
    # How often each row of `excuses.py` was used.
    excused: dict = dataclasses.field(default_factory=dict)


def play(steps, keeps_failure=True, defect=None):
    # Tasks have a /tmp of their own.
    folder = Path(tempfile.mkdtemp(prefix="lab-", dir="/var/tmp"))
    folder.chmod(0o755)
    (folder / "plan").write_text("".join(f"{step}\n" for step in steps))
    player = [sys.executable, Path(__file__).with_name("play.py"), folder]
    if defect:
        player.append(defect)
    # The shell stays as the first process, which has to reap orphans.
    script = 'ip link set lo up && "$@"; exit'
    limited = ["timeout", "--signal=KILL", str(SECONDS_MAX), *ISOLATED]
    ended = subprocess.run(
        [*limited, "sh", "-c", script, "sh", *player], capture_output=True, text=True, check=False
    )
    if (folder / "verdict").exists():
        found = json.loads((folder / "verdict").read_text())
        faults = dict(reversed(found.pop("faults")))
        verdict = Verdict(steps, folder, faults, **found)
    else:
        details = f"exit code {ended.returncode}: {ended.stderr}"
        verdict = Verdict(steps, folder, {"the plan cannot be played": details})
    if not (verdict.faults and keeps_failure):
        remove_folder(folder)
    return verdict


def without_parts(values, still_fails):
    """Removes halves, then quarters and so on, as long as the rest still fails."""
    size = len(values)
    while size := size // 2 or int(size == len(values) == 1):
        for start in reversed(range(0, len(values), size)):
            if still_fails(rest := values[:start] + values[start + size :]):
                values = rest
        if size == 1:
            break
    return values


def shrink(verdict):
    """Returns the verdict of a plan with fewer steps and words that has the same kind of fault."""
    kind, best = min(verdict.faults), verdict

    def still_fails(steps):
        nonlocal best
        tried = play(steps, keeps_failure=False)
        if kind in tried.faults:
            best = dataclasses.replace(tried, folder=verdict.folder)
        return kind in tried.faults

    steps = without_parts(verdict.steps, still_fails)
    words = [(number, word) for number, step in enumerate(steps) for word in step.words]

    def with_words(kept):
        return [
            dataclasses.replace(step, words=tuple(word for at, word in kept if at == number))
            for number, step in enumerate(steps)
        ]

    without_parts(words, lambda kept: still_fails(with_words(kept)))
    return best
