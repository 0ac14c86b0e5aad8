"""The commands of crowded plans: jobs that keep their GPUs, and the decisions of admins and owners."""

import json

import excuses
from crowd import HOURS, Tenant
from machines import CROWDED_GPUS, soon
from plan import SERVERS, USERS
from rules.reasons import ADMIN, come_to_rest

from commands import command, one_of

BETA = SERVERS[1]
ENDLESS = ("tail", "-f", "/dev/null")
SERVER = ("python3", "-m", "http.server", "-b", "127.0.0.1", "{port}")


def crowded(name, draw, may_interrupt=False, **how):
    """A command after which the mesh is judged. It is skipped if its machine or server is gone."""

    def add(play):
        @command(name, draw, is_crowded=True, **how)
        def play_and_judge(lab, step):
            servers = {step.target, *step.values("--node")}.intersection(SERVERS)
            if step.machine not in lab.crowd.expelled and servers <= lab.crowd.servers.keys():
                play(lab, step)
                come_to_rest(lab, may_interrupt)

        return play

    return add


def server(drawing):
    return drawing.choice(SERVERS) if drawing.has("second server", 0.7) else ADMIN


def draw_tenant(drawing):
    words = [f"t{len(drawing.steps)}", f"--gpus={drawing.choice([1, 1, 2])}"]
    options = {
        "--preemptible": "",
        "--time": f"={drawing.choice(['10m', '5h'])}",
        "--node": f"={server(drawing)}",
    }
    return words + [it + value for it, value in options.items() if drawing.sometimes(it, 0.4, 0.7)]


def draw_job(drawing):
    options = ("--array=1-3", "--chdir=/nowhere")
    return draw_tenant(drawing) + [it for it in options if drawing.sometimes(it, 0.2)]


def answer(lab, machine, *words):
    """What a command prints with --json, or None if it is refused."""
    process = lab.start(machine, "--json", *words)
    lab.finish(process)
    return json.loads(process.stdout) if process.stdout.strip() else None


@crowded("occupy", draw_job, weight=7, share=1, types=("submit",))
@crowded("offer", draw_tenant, weight=1.5, types=("serve",))
def occupy(lab, step):
    is_service = step.command == "offer"
    verb = ["serve", "-d", "--replicas=1", "--allow=all"] if is_service else ["submit"]
    files = [] if step.values("--chdir") else ["--no-upload"]
    words = [
        f"--name={step.target}",
        *files,
        *step.options,
        "--",
        *(SERVER if is_service else ENDLESS),
    ]
    awaits_refusal = any(
        lab.machines.get(ADMIN, f"jobs/{it.id}").get("state") in ("waiting", "starting", "running")
        for it in lab.crowd.tenants.values()
        if it.step.values("--chdir")
    )
    explained = answer(lab, step.machine, *verb, "--explain", *words) or {}
    predicted = {
        (it["name"], gpu) for it in explained.get("nodes", []) if it["chosen"] for gpu in it["gpus"]
    }
    submission = lab.start(step.machine, *verb, *words)
    lab.finish(submission)
    hours = HOURS.get("".join(step.values("--time"))) or lab.crowd.max_hours.get(step.user)
    tenant = Tenant(step, lab.machines.get(step.machine, f"jobs/{step.target}").get("id"), hours)
    interruptions = lab.counts["interruptions"]
    if tenant.id:
        lab.crowd.tenants[step.target] = tenant
        come_to_rest(lab)
    else:
        excuses.demand(lab, excuses.REFUSAL, tenant, submission.stderr)
    # Only a node knows its directories. GPUs may be kept for a job until the node has refused it.
    may_be_freed = awaits_refusal and "kept for jobs ahead" in str(explained)
    # The least run time of a job may end at any moment.
    has_changed = interruptions < lab.counts["interruptions"] or may_be_freed
    if files and not excuses.allow(lab, "unpredictable start", has_changed and not predicted):
        lab.counts["predictions"] += 1
        is_right = predicted <= tenant.held or interruptions < lab.counts["interruptions"]
        # The new job may have given way already.
        has_started = bool(tenant.held or tenant.interruptions)
        if not is_right or bool(predicted) != has_started:
            lab.fault(
                "--explain is wrong", f"{step.target} has {tenant.held}: {explained.get('nodes')}"
            )


@crowded("vacate", one_of("occupy", "offer"), weight=3, share=1, types=("cancel",))
def vacate(lab, step):
    tenant = lab.crowd.tenants.get(step.target)
    if tenant and tenant.step.machine not in lab.crowd.expelled:
        tenant.is_vacated = True
        lab.type(tenant.step.machine, "cancel", tenant.id)
        soon(
            lambda: all(it.get("job") != tenant.id for it in lab.machines.get(ADMIN, "gpus")),
            10,
            0.1,
        )


@crowded("extend", one_of("occupy"), weight=1.5, types=("update",))
def extend(lab, step):
    tenant = lab.crowd.tenants.get(step.target)
    if not tenant or tenant.step.machine in lab.crowd.expelled:
        return
    if lab.type(tenant.step.machine, "update", tenant.id, "--time=5h") == 0:
        # The running elements of an array keep their time limits.
        is_longer = (tenant.hours or 5) < 5 and not tenant.step.values("--array")
        if is_longer and any(lab.crowd.is_reserved(tenant, node, 5) for node, _ in tenant.held):
            lab.fault("an update passes a reservation", step.target)
        tenant.hours = 5


def draw_limit(drawing):
    limits = ["--gpus=1", "--gpus=2", "--gpus=99", "--max-time=1h", "--max-time=3d", "--max-time=0"]
    return [drawing.choice(USERS), drawing.choice(limits)]


@crowded("limits", draw_limit, weight=2)
def limits(lab, step):
    assert lab.type(ADMIN, "limits", "set", step.target, *step.options) == 0
    lab.crowd.max_gpus.update((step.target, int(it)) for it in step.values("--gpus"))
    lab.crowd.max_hours.update((step.target, HOURS.get(it)) for it in step.values("--max-time"))


def draw_reservation(drawing):
    return [server(drawing), drawing.choice(USERS), *["--from=+2h"] * drawing.chance(0.5)]


@crowded("reserve", draw_reservation, weight=2)
def reserve(lab, step):
    """Reserves all GPUs of a server, or ends that."""
    node = lab.crowd.servers[step.target]
    if node.reservation:
        assert lab.type(ADMIN, "reserve", "--remove", node.reservation[2]) == 0
        node.reservation = None
    elif not node.owner:
        options = [f"--gpus={CROWDED_GPUS}", f"--node={step.target}", "--until=+2d", *step.options]
        made = answer(lab, ADMIN, "reserve", step.actions[0], *options)
        (own,) = (it["id"] for it in made if it["nodes"] == step.target)
        node.reservation = step.actions[0], HOURS.get("".join(step.values("--from")), 0), own


def draw_loan(drawing):
    return [server(drawing), drawing.choice([*(f"--owner={it}" for it in USERS), "--unset"])]


@crowded("lend", draw_loan, weight=2)
def lend(lab, step):
    assert lab.type(step.target, "lend", *step.options) == 0
    node = lab.crowd.servers[step.target]
    node.owner, node.is_taken_back = "".join(step.values("--owner")) or None, False


@crowded("reclaim", one_of("lend"), may_interrupt=True, weight=2, share=0.8)
def reclaim(lab, step):
    lab.crowd.servers[step.target].is_taken_back = lab.type(step.target, "reclaim") == 0


@crowded(
    "maintain", lambda it: [server(it)], may_interrupt=True, weight=1.5, types=("drain", "undrain")
)
def maintain(lab, step):
    """Drains a server, or ends that."""
    node = lab.crowd.servers[step.target]
    assert lab.type(ADMIN, "undrain" if node.is_drained else "drain", step.target) == 0
    node.is_drained = not node.is_drained


def late(target):
    return lambda drawing: len(drawing.steps) > 8 and [target(drawing)]


@crowded("expel", late(lambda it: it.machine), share=0.4)
@crowded("remove", late(lambda it: it.choice(USERS)), share=0.2)
def expel(lab, step):
    machines = {step.target} if step.command == "expel" else {f"{step.target}{it}" for it in "12"}
    if known := machines & lab.machines.daemons.keys() - lab.crowd.expelled:
        process = lab.start(ADMIN, step.command, step.target)
        assert lab.finish(process) == 0
        lab.crowd.expelled |= machines
        lab.machines.closed |= known
        own = [it for it in lab.crowd.tenants.values() if it.step.machine in known and it.held]
        for tenant in own:
            if (tenant.step.target if tenant.is_service else tenant.id) not in process.stderr:
                lab.fault(
                    "an admin is not told of a job", f"{tenant.step.target}: {process.stderr}"
                )


@crowded("lost", late(lambda it: BETA), share=0.15)
def lost(lab, step):
    lab.say(f"{BETA} loses power")
    lab.machines.daemons[BETA].kill()
    lab.machines.closed.add(BETA)
    del lab.crowd.servers[BETA]
    assert soon(lambda: lab.type(ADMIN, "lost", BETA) == 0, pause=1)
