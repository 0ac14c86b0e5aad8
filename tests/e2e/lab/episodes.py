"""Mixes the steps of a session and of a chain into the plans of half of the seeds."""

from dataclasses import replace

import plan
from chain import SHAPES, elements_of
from files import FOLDERS
from options import JOBS
from plan import HURRY, SERVERS, USERS, Drawing, Step
from trainings import add_training

# A session uses few of these groups of paths, so that the user and the job meet often.
PATHS = [
    ["main.py"],
    ["notes.txt", "new.py"],
    ["lib", "lib/a.py", "lib/b.py"],
    ["main.py", "main.py/c.py"],
    ["runs/best.pt", "runs/last.pt", "runs/plot.py"],
]
VERBS = ["write", "write", "save", "delete"]
# Each of these would excuse the loss of a job or of its files.
EXCUSES = ("flood", "clean more", "days")
# How many ordinary steps such a plan keeps, so that it takes little longer than other plans.
ORDINARY_STEPS = 8
SUBMISSIONS = (*JOBS, "serve", "session", "chain")
INFERRING = ("run", "submit", "serve", "session", "chain")
# The submissions of one plan draw from one of these lists.
SWITCHES = [["", "", "", "--no-auto"], ["", "", "--auto", "--auto", "--no-auto"], ["--auto"]]
LAPTOP_ROLES = ["submit", "submit", "submit,admin", "node,submit,admin"]
SERVER_ROLES = ["node", "node", "node,admin"]
# Seconds without a network. The longer time is enough for an election.
CUTS = ["3", "25", "25"]
# From this seed on, plans wait for hand-overs, which take ten seconds each.
FIRST_LASTING = 95_000
LOSSES = ["lid", "battery", "detach"]


def session(drawing, servers):
    """Yields the command, the target and the words of each step."""
    out = drawing.choice([[], ["--out=runs"], ["--out=."], ["--out=."]])
    groups = drawing.random.sample(PATHS, 2) + PATHS[-1:] * (out == ["--out=runs"])
    paths = [path for group in groups for path in group]

    def actions(verbs, most):
        count = drawing.random.randint(1, most)
        return [f"{drawing.choice(verbs)}:{drawing.choice(paths)}" for _ in range(count)]

    following = drawing.choice([[], [], ["--no-sync"], ["--sync"], ["--sync"]])
    yield "session", "notebook", "--gpus=0", *out, *following, *["--detach"] * drawing.chance(0.6)
    is_watched = following == ["--sync"]
    for _ in range(drawing.random.randint(3, 6)):
        steps = [("save", "notebook", *actions([*VERBS, "revert"], 3))]
        steps += [("work", "notebook", *actions(VERBS, 2))] * drawing.chance(0.7)
        yield from drawing.random.sample(steps, len(steps))
        if drawing.chance(0.2):
            seconds = drawing.choice([1, 1, 5, 25])
            yield "sleep", "notebook", f"--seconds={seconds}", *actions(VERBS, 1)
        elif drawing.chance(0.2):
            yield restart(drawing, servers)
        if not is_watched and drawing.chance(0.2):
            is_watched = True
            yield "sync", "notebook", "--watch"
        elif drawing.chance(0.2 if is_watched else 0.7):
            yield "sync", "notebook"


def restart(drawing, servers):
    return "restart", drawing.choice([drawing.machine, *servers]), drawing.choice(["KILL", "TERM"])


def chain(drawing, servers):
    shape = drawing.choice(list(SHAPES))
    elements = [element for stage in SHAPES[shape] for element in elements_of(stage)]
    bugs = sorted({f"bug:{drawing.choice(elements)}" for _ in range(2)})
    out = drawing.choice(["--out=work", "--out=work", "--out=.", "--out-shared=work"])
    yield "chain", "steps", shape, out, *bugs, *["gate"] * drawing.chance(0.6)
    if drawing.chance(0.15):
        yield "cancel-all", "-"
    chances = {"mend": 0.8, "last": 0.5, "--detach": 0.6, "--env=RATE=2": 0.3, "--all": 0.15}
    for _ in bugs:
        yield "rerun", "steps", *(word for word, it in chances.items() if drawing.chance(it))
        if drawing.chance(0.25):
            yield drawing.choice([restart(drawing, servers), ("close", "-")])


def with_syncs(drawing, steps):
    """Adds `sync` for ordinary jobs that may be waiting at their gates."""
    gated = []
    for step in steps:
        yield step
        if gated and drawing.chance(0.5 if step.command == "edit" else 0.15):
            job = drawing.choice(gated)
            yield Step(job.machine, "sync-job", job.target)
        if step.command in ("gate", "wait"):
            gated = [job for job in gated if job.target != step.target]
        elif step.command in JOBS and "gate" in step.actions:
            gated.append(step)


def add_hazards(seed, steps):
    """Some plans get a guest or a network cut, and some sessions a neighbour who fills the disk."""
    drawing = Drawing(f"hazards of {seed}")
    position = drawing.random.randrange(1, len(steps))
    machine = steps[position].machine
    if drawing.chance(0.2):
        steps.insert(position, Step(machine, "cut", drawing.choice(["3", "14"])))
    if drawing.chance(0.2):
        steps.insert(0, Step(machine, "roles", "submit"))

    session = next((step for step in steps if step.command == "session"), None)
    if session and drawing.chance(0.25):
        (neighbour,) = set(USERS) - {session.user}
        position = drawing.random.randint(steps.index(session) + 1, len(steps))
        steps.insert(position, Step(f"{neighbour}1", "submit", "greedy", ("flood:tmp",)))
    return steps


def add_roles(seed, steps):
    """Gives roles to a laptop and often to the second server, and cuts the network of each."""
    drawing = Drawing(f"roles of {seed}")
    steps = [step for step in steps if step.command not in ("roles", "cut")]
    laptop = drawing.choice(steps).machine
    roles = {laptop: drawing.choice(LAPTOP_ROLES)}
    if drawing.chance(0.5):
        roles[SERVERS[1]] = drawing.choice(SERVER_ROLES)

    # A laptop joins the mesh when it is first used.
    uses = (it for it in steps if it.machine == laptop and it.command in SUBMISSIONS)
    first_use = steps.index(next(uses, steps[0]))
    for machine in roles:
        position = drawing.random.randint(first_use + 1, len(steps))
        steps.insert(position, Step(machine, "cut", drawing.choice(CUTS)))
    return [Step(machine, "roles", names) for machine, names in roles.items()] + steps


def add_inference(seed, steps):
    """Takes `--out` from some jobs, and gives some submissions `--auto` or `--no-auto`."""
    drawing = Drawing(f"inference of {seed}")
    without_out = drawing.choice([0.3, 0.8])
    switches = drawing.choice(SWITCHES)

    def changed(step):
        words, switch = step.words, drawing.choice(switches)
        # The stages of a chain replace files, and a service keeps only what it names.
        may_lose_out = step.command != "serve" and (step.command != "chain" or switch == "--auto")
        if may_lose_out and drawing.chance(without_out):
            words = [it for it in words if not it.startswith(("--out", "--fresh"))]
        return replace(step, words=(*filter(None, [switch]), *words))

    return [changed(it) if it.command in INFERRING else it for it in steps]


def add_lasting(seed, steps):
    """Adds a job that lasts. Each such `run` then loses its laptop or is detached."""
    drawing = Drawing(f"lasting jobs of {seed}")
    submissions = [at for at, step in enumerate(steps) if step.command in SUBMISSIONS]
    position = drawing.choice(submissions or [len(steps) - 1])
    out = drawing.choice([[], [f"--out={FOLDERS[0]}"], [f"--out={FOLDERS[0]}"]])
    own = Step(steps[position].machine, "run", "w0", (*out, "gate", f"create:{FOLDERS[0]}/w0"))

    lasting = []
    for step in [*steps[: position + 1], own, *steps[position + 1 :]]:
        lasting.append(step)
        if step.command == "run" and "gate" in step.actions:
            lasting.append(Step(step.machine, drawing.choice(LOSSES), step.target))

    # A service or a session never ends by itself, and a flood ends jobs.
    stays = any(it.command in ("serve", "session", "chain") or "flood" in str(it) for it in steps)
    if not stays and any(SERVERS[1] in str(step) or "--nodes" in str(step) for step in steps):
        position = drawing.random.randint(position + 3, len(lasting))
        lasting.insert(position, Step(own.machine, "retire", drawing.choice(SERVERS)))
    return lasting


def draw(seed, commands):
    """The plan of a seed."""
    if seed >= plan.FIRST_CROWDED:
        return plan.draw(seed, commands)
    steps = plan.draw(seed, commands) if seed % 4 < 2 else with_episodes(seed, commands)
    steps = add_hazards(seed, steps)
    steps = add_roles(seed, steps) if seed % 5 in (2, 3) else steps
    steps = add_training(seed, steps) if seed % 2 else steps
    steps = add_lasting(seed, steps) if seed >= FIRST_LASTING else steps
    return add_inference(seed, steps) if seed % 3 else steps


def with_episodes(seed, commands):
    ordinary = plan.draw(seed, commands, without=EXCUSES)[:ORDINARY_STEPS]
    drawing = Drawing(f"episodes of {seed}")
    drawing.machine = drawing.choice(ordinary).machine
    servers = SERVERS if any(SERVERS[1] in str(step) for step in ordinary) else SERVERS[:1]

    def as_step(command, target, *words):
        return Step(drawing.machine, command, target, (*words, *[HURRY] * drawing.chance(0.3)))

    parts = [[as_step(*it) for it in episode(drawing, servers)] for episode in (session, chain)]
    parts.append(list(with_syncs(drawing, ordinary)))
    # The steps of each part keep their order.
    turns = [part for part in parts for _ in part]
    drawing.random.shuffle(turns)
    return [part.pop(0) for part in turns]
