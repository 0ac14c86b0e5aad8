"""The features of 0.2 work between a released daemon and a new one, in both directions."""

import contextlib
import http.client
import json
import os
import secrets
from dataclasses import dataclass
from pathlib import Path

import pytest
from mesh import until
from mixed_mesh import PATIENCE, MixedMesh

pytestmark = pytest.mark.released_since_0_2

OLD, NEW = "server-old", "server-new"


@dataclass
class Pair:
    """A project on the node `submitter`, whose jobs run on the node `executor`."""

    lab: MixedMesh
    submitter: str
    executor: str
    project: Path
    # The contents of the project's file `input`.
    token: str

    def run(self, *arguments):
        return self.lab.run(self.submitter, *arguments, folder=self.project)

    def submit(self, script, *options, node=None):
        """Returns the id of the job. The script has the witness folder in `$0`."""
        command = ["sh", "-ec", script, self.lab.witness]
        return self.run("submit", "--node", node or self.executor, *options, "--", *command).strip()

    def output(self, job):
        """The standard output of a job that must succeed."""
        self.run("wait", job)
        return self.run("logs", "--stdout", job)

    def until_result(self, path, text):
        """Results arrive in the background, and an earlier version of a file may come first."""
        file = self.project / path
        until(f"{path} has {text!r}", lambda: file.exists() and file.read_text() == text, PATIENCE)


@pytest.fixture(params=[(OLD, NEW), (NEW, OLD)], ids=["old_founder", "new_founder"])
def two_servers(lab, request):
    """Each version founds the mesh once. The tests hold whichever node is the controller."""
    lab.updated.add(NEW)
    for node in request.param:
        (lab.root / node).mkdir(mode=0o700)
        (lab.root / node / "config.toml").write_text('least_run_time = "1s"\n')
        lab.add(node)
    return lab


@pytest.fixture(params=[(OLD, NEW), (NEW, OLD)], ids=["old_to_new", "new_to_old"])
def pair(two_servers, request):
    project = two_servers.root / "project"
    project.mkdir()
    token = secrets.token_hex()
    (project / "input").write_text(f"{token}\n")
    return Pair(two_servers, *request.param, project, token)


def test_a_preemptible_job_gives_way_and_continues_from_its_results(pair):
    training = """
        if [ -e out/saved ]; then
            cat "$0/urgent"
            echo "resumed on $GPUVINE_NODE" >>out/saved
            exit
        fi
        mkdir -p out
        trap 'echo "$(cat input) saved on $GPUVINE_NODE" >out/saved; exit' TERM
        tail -f /dev/null &
        touch "$0/ready"
        wait"""
    # The node has one H100, so the second job runs only if the first one gives way.
    job = pair.submit(training, "--gpus", "h100:1", "--preemptible", "--out", "out")
    until("the job runs", (pair.lab.witness / "ready").exists, PATIENCE)
    urgent = pair.submit('echo "urgent on $GPUVINE_NODE" | tee "$0/urgent"', "--gpus", "h100:1")

    assert pair.output(urgent) == f"urgent on {pair.executor}\n"
    assert pair.output(job) == f"urgent on {pair.executor}\n"
    saved = f"{pair.token} saved on {pair.executor}\nresumed on {pair.executor}\n"
    pair.until_result("out/saved", saved)


@pytest.mark.released_since_0_3
@pytest.mark.parametrize("node", [OLD, NEW])
def test_runs_that_want_to_share_succeed_on_both_versions(pair, node):
    share = ["submit", "--share", "--array", "0-5", "--node", node, "--", "cat", "input"]
    job = pair.lab.run(NEW, *share, folder=pair.project).strip()
    assert "6 succeeded" in pair.lab.run(NEW, "wait", job, folder=pair.project)
    assert pair.lab.run(NEW, "logs", "--stdout", f"{job}.5") == f"{pair.token}\n"


def test_each_step_of_a_pipeline_starts_with_the_results_before_it(pair):
    # The first step is held, so that no result can be part of a later step's upload.
    script = 'mkdir -p work; echo "$(cat input) $GPUVINE_NODE" >work/first'
    first = pair.submit(script, "--hold", "--out", "work")
    script = 'echo "$(cat work/first) $GPUVINE_NODE" >work/second'
    second = pair.submit(script, "--after", first, "--out", "work", node=pair.submitter)
    script = 'echo "$(cat work/second) $GPUVINE_NODE" | tee work/third'
    third = pair.submit(script, "--after", second, "--out", "work")
    pair.run("release", first)

    words = [pair.token, pair.executor, pair.submitter, pair.executor]
    assert pair.output(third) == " ".join(words) + "\n"
    for count, name in enumerate(["first", "second", "third"], 2):
        pair.until_result(f"work/{name}", " ".join(words[:count]) + "\n")


def test_two_running_jobs_write_to_a_shared_path(pair):
    (pair.project / "shared").mkdir()
    (pair.project / "shared/log").write_text(f"{pair.token}\n")
    # The jobs take turns through these pipes, so each reads what the other wrote while both run.
    for name in ("asked", "answered"):
        os.mkfifo(pair.lab.witness / name)
        (pair.lab.witness / name).chmod(0o666)
    asks = """echo "question on $GPUVINE_NODE" >>shared/log
        echo >"$0/asked"; read -r _ <"$0/answered"; cat shared/log"""
    answers = """read -r _ <"$0/asked"
        echo "answer on $GPUVINE_NODE" >>shared/log; cat shared/log; echo >"$0/answered" """
    jobs = [pair.submit(script, "-G0", "--out-shared", "shared") for script in (asks, answers)]

    log = f"{pair.token}\nquestion on {pair.executor}\nanswer on {pair.executor}\n"
    assert [pair.output(job) for job in jobs] == [log, log]
    pair.until_result("shared/log", log)


def test_a_service_answers_callers_on_both_versions(pair):
    server = """echo "$(cat input) $GPUVINE_NODE" >answer
        exec python3 -m http.server --bind 127.0.0.1 "$PORT" """
    pair.run("serve", "--name", "files", "--node", pair.executor, "--", "sh", "-ec", server)

    for caller in (pair.submitter, pair.executor):
        until(
            f"{caller} lists the service",
            lambda node=caller: pair.lab.view(node, "services"),
            PATIENCE,
        )
        connect = pair.lab.on(caller, "--json", "connect", "--port=0", "files").until_printed("}\n")
        port = json.loads(connect.stdout)["port"]
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
        with contextlib.closing(connection):
            connection.request("GET", "/answer")
            response = connection.getresponse()
            assert response.status == 200
            assert response.read().decode() == f"{pair.token} {pair.executor}\n"


def test_a_job_with_a_directory_gets_the_gpu_that_explain_names(pair):
    """An older node cannot be asked about a directory, nor an older controller about a job."""
    gpu = ("--gpus", "h100:1")
    told = pair.run("--json", "run", "--explain", "--node", pair.executor, *gpu, "true")
    assert [it["name"] for it in json.loads(told)["nodes"] if it["chosen"]] == [pair.executor]
    pair.submit('touch "$0/ready"; exec tail -f /dev/null', *gpu, "--preemptible")
    until("the job runs", (pair.lab.witness / "ready").exists, PATIENCE)
    assert pair.output(pair.submit("pwd", *gpu, "--chdir", "/usr")) == "/usr\n"


@pytest.mark.released_before_0_3
def test_an_admin_hears_what_an_older_daemon_does_not_enforce(lab):
    lab.updated.add("laptop-admin")
    for node, user in [("laptop-admin", "ops"), (OLD, None), ("laptop", "ada")]:
        lab.add(node, user=user)

    def told(*arguments):
        process = lab.on("laptop-admin", *arguments)
        return process.output() + process.stderr

    assert "--max-grace does not apply" in told("limits", "set", "ada", "--max-grace=1m")
    job = lab.run("laptop", "submit", "--no-upload", "--hold", "true").strip()

    def homes():
        """The admin's list of the mesh has the new home a moment after the laptop."""
        socket = lab.root / "laptop-admin/gpuvine.sock"
        curl = ["curl", "--silent", "--unix-socket", socket, "http://localhost/v1/mesh/jobs"]
        return [listed["home"] for listed in json.loads(lab.start(curl).output())["jobs"]]

    until("the server has it", lambda: homes() == [OLD], PATIENCE)
    assert f"gpuvine cancel {job}" in told("expel", "laptop")


@pytest.mark.released_before_0_3
def test_edits_reach_a_job_on_a_new_node_and_name_an_old_one(pair):
    script = 'until [ -e "$0/go" ]; do sleep 0.1; done; cat input'
    job = pair.submit(script)
    until("the job runs", lambda: pair.lab.view(NEW, "show", job)["state"] == "running", PATIENCE)
    (pair.project / "input").write_text("edited\n")
    sync = pair.lab.on(NEW, "sync", job, folder=pair.project)
    code = sync.wait()
    (pair.lab.witness / "go").touch()
    if pair.executor == NEW:
        assert (code, pair.output(job)) == (0, "edited\n"), sync
    else:
        assert (code, pair.output(job)) == (1, f"{pair.token}\n"), sync
        assert f"edits need gpuvine 0.3, but {OLD} has" in sync.stderr


@pytest.mark.released_before_0_3
def test_a_gpu_name_that_an_old_controller_does_not_know_does_not_hang(pair):
    run = pair.lab.on(NEW, "run", "--no-upload", "--gpus", "H100-SXM", "true")
    code = run.wait()
    if any(it["controller"] and it["name"] == OLD for it in pair.lab.view(NEW, "nodes")):
        assert code != 0 and "needs the spelling H100" in run.stderr, run
    else:
        assert code == 0, run


@pytest.mark.released_since_0_3
def test_edits_reach_a_job_on_the_other_version(pair):
    job = pair.submit('until [ -e "$0/go" ]; do sleep 0.1; done; cat input')

    def is_running():
        return pair.lab.view(pair.submitter, "show", job)["state"] == "running"

    until("the job runs", is_running, PATIENCE)
    (pair.project / "input").write_text("edited\n")
    pair.run("sync", job)
    (pair.lab.witness / "go").touch()
    assert pair.output(job) == "edited\n"
