"""Mixes a training into the plans of half of the seeds: several jobs that resume each other."""

from files import FOLDERS
from plan import HURRY, SERVERS, Drawing, Step

# What happens to the project or to its laptop between the steps of a training.
EVENTS = ["chmod", "touch", "hard-links", "restore", "pull", "wait"]


def job(drawing, number, place, may_spread):
    """The command and the words of one job. Each saves a new step, or overwrites `last`."""
    command = drawing.choice(["run", "run", "submit"])
    words = [f"--out={place}"]
    if number and drawing.chance(0.2):
        words.append(f"--after=any:t{number - 1}")

    if may_spread and drawing.chance(0.6):
        words += ["--nodes=2", *["--keep-going"] * drawing.chance(0.7)]
        saves = [f"checkpoint:{place}/step-{number}/shard-%"]
    else:
        saves = [f"checkpoint:{place}/{drawing.choice(['last', 'last', f'step-{number}/model'])}"]
    return command, *words, "gate", *saves, *["fail"] * drawing.chance(0.4)


def training(drawing, place, may_spread):
    """Yields the command, the target and the words of each step."""
    for number in range(drawing.choice([2, 3])):
        command, *words = job(drawing, number, place, may_spread)
        yield command, f"t{number}", *words
        if drawing.chance(0.3):
            yield drawing.choice(EVENTS[:4]), place
        yield drawing.choice(["gate", "gate", "power-cut"]), f"t{number}"
        if drawing.chance(0.6):
            event = drawing.choice(EVENTS)
            yield event, f"t{number}" if event in EVENTS[4:] else place


def add_training(seed, steps):
    drawing = Drawing(f"training of {seed}")
    machine = drawing.choice([step for step in steps if step.machine not in SERVERS]).machine
    used = [place for place in FOLDERS if any(f"--out={place}" in step.words for step in steps)]
    place = drawing.choice(used or FOLDERS)

    # A shared path is on one node.
    is_shared = any(
        f"--out-shared={place}" in step.words or step.command == "serve" and place in str(step)
        for step in steps
    )
    may_spread = not is_shared and drawing.chance(0.7)
    added = [
        Step(machine, command, target, (*words, *[HURRY] * drawing.chance(0.1)))
        for command, target, *words in training(drawing, place, may_spread)
    ]

    # Ignore rules and links come before the first job of their user.
    rules = ("gitignore", "gpuvineignore", "link", "roles")
    first = max((at + 1 for at, step in enumerate(steps) if step.command in rules), default=0)
    positions = sorted(drawing.random.randint(first, len(steps)) for _ in added)
    steps = list(steps)
    for position, step in reversed(list(zip(positions, added))):
        steps.insert(position, step)
    return steps
