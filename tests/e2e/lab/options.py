"""Draws the options and the actions of jobs and services."""

from files import DATABASES, has_rows, place_of, units_of
from plan import SERVERS

JOBS = ("run", "submit", "sbatch")

# These should not change what a job reads or writes.
NEUTRAL = [
    ["--cpus=1"],
    ["--env=COLOUR=green"],
    ["--gpu-model=a100"],
    ["--gpus=0"],
    ["--gpus=2"],
    ["--mem=400M"],
    ["--priority=3"],
    ["--project=."],
    ["--quiet"],
    ["--share", "--gpu-mem=10G"],
    ["--time=900d"],
    ["--upload-max=1GB"],
    ["--where=memory>=40G"],
]


def paths(drawing):
    """Options that say what becomes of each place."""
    words = []
    for place in drawing.places:
        if drawing.sometimes("--out-shared", 0.7):
            words.append(f"--out-shared={place}")
        elif place not in DATABASES and drawing.sometimes("--data", 0.3):
            words.append(f"--data={place}")
        elif drawing.chance(0.8):
            words.append("--out=." if drawing.sometimes("--out .", 0.3, 0.15) else f"--out={place}")
    return words


def timing(drawing):
    """Options that say when, where and with what a job or a replica starts."""
    words = []
    if drawing.sometimes("--after", 0.6, 0.7):
        earlier = {drawing.recent(*JOBS) for _ in range(drawing.choice([1, 1, 2]))} - {None}
        condition = "any:" * drawing.sometimes("--after any:", 0.3, 0.2)
        words += [f"--after={condition}{job}" for job in sorted(earlier)]
    if drawing.sometimes("--node", 0.5, 0.4):
        words.append(drawing.choice([*(f"--node={it}" for it in SERVERS), "--exclude=beta"]))
    if drawing.sometimes("--hold", 0.25, 0.3):
        words.append("--hold")
    if drawing.sometimes("--preemptible", 0.4, 0.3):
        words += ["--preemptible", "--grace=2s"]
    if drawing.sometimes("--fresh", 0.15, 0.2):
        words.append("--fresh")
    return words


def neutral(drawing):
    return drawing.choice(NEUTRAL) if drawing.chance(0.25) else []


def of_job(drawing, command):
    words = paths(drawing) + timing(drawing) + neutral(drawing)
    if drawing.sometimes("--array", 0.3, 0.4):
        words.append(drawing.choice(["--array=0-2", "--array=0-2%1"]))
    if command == "run" and drawing.chance(0.2):
        words.append("--detach")
    if command == "submit" and drawing.sometimes("restarts", 0.3, 0.2):
        words.append(drawing.choice(["--retries=1", "--restart-on=node-loss:24h"]))
    return words


def paths_in(drawing, place, is_array):
    """What may be in a folder. A job can use each file that an element of an array has written."""
    units = [f"{place}/f0", f"{place}/f1"]
    for step in drawing.own_steps():
        units += [unit for word in step.actions for unit in units_of(word) if not has_rows(unit)]
    units = [unit for unit in units if place_of(unit) == place]
    return [it for it in units if "%" in it] if is_array else [it.replace("%", "1") for it in units]


def action(drawing, is_array=False):
    place = drawing.choice(drawing.places)
    if place in DATABASES:
        return f"insert:{place}"
    new = f"{place}/f{len(drawing.steps)}{drawing.choice('ab')}{'%' * is_array}"
    if drawing.chance(0.5):
        log = f"append:{place}/{drawing.choice(['all', 'more'])}.log"
        return drawing.choice([f"create:{new}", f"checkpoint:{new}", f"folder:{new}", log])
    old, other = (drawing.choice(paths_in(drawing, place, is_array) or [new]) for _ in range(2))
    changes = [f"{name}:{old}" for name in ("create", "folder", "append", "delete", "clear")]
    changes += [f"chmod:{old}:{drawing.choice(['600', '700', '755'])}"]
    return drawing.choice([*changes, f"rename:{old}:{new if other == old else other}"])


def actions(drawing, is_array):
    words = [action(drawing, is_array) for _ in range(drawing.random.randint(1, 5))]
    if drawing.chance(0.6):
        words.insert(drawing.random.randint(0, len(words)), "gate")
    if not is_array and drawing.sometimes("flood", 0.25, 0.3):
        elsewhere = drawing.choice(["tmp", "home", "output"])
        words.append(
            f"flood:{drawing.choice(drawing.folders) if drawing.chance(0.7) else elsewhere}"
        )
    elif drawing.sometimes("fail", 0.2, 0.25):
        words.append("fail")
    return words
