"""A mesh is updated node by node while jobs run and wait. No job is lost or runs twice."""

import pytest
from mesh import until

# For each mesh: its nodes with the users that their tickets name, and the order of the update.
# The first node is the founder, and the first controller.
MESHES = {
    "unnamed": (
        {"server1": None, "server2": None, "server3": None, "laptop1": None, "laptop2": None},
        ["server2", "laptop1", "server1", "server3", "laptop2"],
    ),
    "named": (
        {"server1": None, "server2": None, "laptop1": "ada", "laptop2": "bob"},
        ["laptop1", "server1", "laptop2", "server2"],
    ),
    "one-server": (
        {"laptop1": "ada", "server1": None, "laptop2": "bob"},
        ["server1", "laptop2", "laptop1"],
    ),
}


def submit_long_jobs(lab):
    """Returns jobs that run during the whole update, and jobs that wait until it is over."""
    first, second = lab.laptops
    h100 = ["last", "--gpus", "h100:1"]
    running = [lab.submit(first, "restartable", *h100, "--restart-on", "node-loss")]
    running += [lab.submit(second, "running", *h100) for _ in lab.servers[1:]]
    lab.until_witnessed("started", running)
    waiting = [
        lab.submit(first, "dependent", *h100, "--after", running[0].id),
        lab.submit(first, "waiting", *h100),
        lab.submit(second, "array", *h100, elements=3),
        lab.submit(second, "restartable", *h100, "--restart-on", "node-loss"),
        lab.submit(lab.servers[0], "waiting", *h100),
    ]
    return running, waiting


def submit_short_jobs(lab, gate):
    """Fills the A100 of each server, and leaves more jobs waiting. Each node submits some."""
    a100 = [gate, "--gpus", "a100:1"]
    # The laptops take turns, so that old and new ones submit each kind of job.
    turn = len(lab.updated) % 2
    first = lab.laptops[turn]
    second = lab.laptops[1 - turn]
    restartable = lab.submit(first, "restartable", *a100, "--restart-on", "node-loss")
    return [
        restartable,
        lab.submit(first, "dependent", *a100, "--after", restartable.id),
        lab.submit(second, "array", *a100, elements=3),
        *[lab.submit(node, "plain", *a100) for node in lab.servers],
    ]


@pytest.mark.parametrize("mesh", MESHES)
def test_jobs_run_once_while_a_mesh_is_updated_node_by_node(lab, mesh):
    users, order = MESHES[mesh]
    for node, user in users.items():
        lab.add(node, user=user)
    # The test would prove nothing with one version on both sides.
    assert lab.run(order[0], "--version") != lab.start([lab.program, "--version"]).output()
    running, waiting = submit_long_jobs(lab)

    for node in order:
        jobs = submit_short_jobs(lab, gate=node)
        lab.until_witnessed("started", jobs, count=len(lab.servers))
        lab.update(node)
        lab.open_gate(node)
        for job in jobs:
            lab.check(job)

    assert not any(lab.witnessed("ended", running).values())
    assert not any(lab.witnessed("started", waiting).values())
    # The jobs that the earlier version has accepted move to the servers by themselves.
    lab.until_on_servers(running + waiting)
    for laptop in lab.laptops:
        lab.daemon(laptop).suspend()
    lab.open_gate("last")
    lab.until_witnessed("ended", running + waiting)
    for laptop in lab.laptops:
        lab.daemon(laptop).resume()
    # The short jobs are checked again: a later update must not lose or repeat them.
    for job in lab.jobs:
        lab.check(job)


def test_an_array_ends_under_the_account_with_which_it_has_begun(lab):
    """Under a root daemon, 0.1.1 runs all tasks as one account, and later versions do not."""
    lab.add("server1", user=None)
    script = 'id -u >> "$0/ids" && until [ -e "$0/gate-open" ]; do sleep 0.1; done'
    options = ["--no-upload", "--array", "0-3%1"]
    job = lab.run("server1", "submit", *options, "--", "sh", "-c", script, lab.witness).strip()
    until("the first element runs", (lab.witness / "ids").exists)
    lab.update("server1")
    lab.open_gate("open")
    lab.run("server1", "wait", job)
    ids = (lab.witness / "ids").read_text().split()
    assert ids == ids[:1] * 4


def test_a_job_leaves_a_workstation_for_a_node_of_the_last_release(lab):
    lab.add("server1", user=None)
    lab.updated.add("server2")
    lab.add("server2", user=None)
    lab.run("server1", "drain")
    lab.run("server2", "lend", "--owner", "bob")
    project = lab.root / "project"
    project.mkdir()
    (project / "input").touch()
    script = """[ ! -e saved ] || exec cat saved
        trap 'echo halfway > saved; exit' TERM; sleep 1000 & touch "$0/ready"; wait"""
    words = ["--preemptible", "--out", "saved", "--", "sh", "-c", script, lab.witness]
    job = lab.run("server2", "submit", *words, folder=project).strip()
    until("the job runs", (lab.witness / "ready").exists)
    lab.run("server1", "undrain")
    lab.run("server2", "reclaim")
    lab.run("server2", "wait", job)
    assert lab.run("server2", "logs", job) == "halfway\n"


@pytest.mark.released_before_0_2
def test_what_a_node_of_0_1_lacks_is_said_at_the_submission(lab):
    lab.add("server1", user=None)
    lab.updated.add("server2")
    lab.add("server2", user=None)
    run = lab.on("server2", "run", "--no-upload", "-N2", "--ntasks-per-node=2", "printenv", "RANK")
    assert sorted(run.output().replace("\n", "")) == list("0123")
    assert "`srun` is a script" in run.stderr
    serve = lab.on("server2", "serve", "--no-upload", "--name=chat", "true")
    assert serve.wait() == 1 and "services need gpuvine 0.2, but server1" in serve.stderr
