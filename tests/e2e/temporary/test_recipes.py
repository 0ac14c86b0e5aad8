"""A training begins on a temporary node of the manual's recipes, and ends on the server."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from mesh import LAPTOP, SERVER, Mesh, until

HERE = Path(__file__).parent
PAGE = (HERE.parents[2] / "docs/admin/joining.md").read_text()
SCRIPT, TUNNEL = re.findall(r"```bash\n(.*?)```", PAGE, re.DOTALL)

HOME = Path("/srv/ada")
AS_ADA = ["setpriv", "--reuid=ada", "--regid=ada", "--clear-groups"]
PATH = f"{sys.prefix}/bin:{HOME}/bin:/usr/bin:/bin"
GPUS = ["--gpus", "sim:2xA100-80G"]

ONLY_SSH_AND_SLURM = """
table inet closed {
    chain output {
        type filter hook output priority 0; policy drop;
        oif lo accept
        tcp dport { 22, 6817 } accept
        tcp sport 6818 accept
    }
}
"""


def call(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


class Lab(Mesh):
    """A drained server and a laptop, both under an ordinary account."""

    def start(self, command, folder="/", env=None):
        return super().start([*AS_ADA, *command], folder, env)

    def set_up(self):
        self.program = HOME / "bin/gpuvine"
        self.env = {"PATH": "/usr/bin:/bin", "HOME": str(HOME)}
        self.project = self.root / "project"
        self.project.mkdir()
        shutil.copy(HERE / "train.py", self.project)
        call("chown", "-R", "ada:", self.root)

        self.on("server", "init", "--user", "ada").output()
        settings = f'always_on = true\ntask_env = {{ PATH = "{PATH}" }}\n'
        (self.root / "server/config.toml").write_text(settings)
        up = self.command("server", "--json", "up", "--name", "server", "--no-mdns", *SERVER)
        self.daemons["server"] = self.start(up).until_printed("}\n")
        self.add("laptop", *LAPTOP)
        self.on("server", "drain").output()
        self.shell(
            f"umask 077; gpuvine --dir {self.root}/server invite --temporary --user ada > ticket"
        )

    def shell(self, script):
        return self.start(["bash", "-ec", script], HOME, {"PATH": PATH}).output()

    def sbatch(self, script, *options):
        (HOME / "node.sbatch").write_text(script)
        return self.shell(" ".join(["sbatch --parsable", *options, "node.sbatch", *GPUS])).strip()

    def steps(self, attempt):
        printed = self.on("laptop", "logs", "--attempt", attempt, "training").output()
        return [int(step) for step in re.findall(r"^step (\d+)$", printed, re.MULTILINE)]

    def begin_training(self):
        options = ["--name", "training", "--restart-on", "node-loss", "--out", "runs"]
        submit = ["submit", *options, "--deps", "none", "python", "train.py", "--slow"]
        self.on("laptop", *submit, folder=self.project).output()
        self.on("laptop", "logs", "--follow", "training").until_printed("step 3\n").kill()

    def finish_training(self, weights):
        def nodes():
            return {node["name"] for node in self.ask("nodes", "--all")}

        until("the node has left all lists", lambda: nodes() == {"server", "laptop"}, 30)
        self.on("server", "undrain").output()
        self.on("laptop", "wait", "training", folder=self.project).output()

        (job,) = self.ask("jobs", "--all")
        (first,) = job["earlier"]
        before, after = self.steps(first["attempt"]), self.steps(first["attempt"] + 1)
        print(f"{first}\nsteps 1 to {before[-1]} there, {after[0]} to {after[-1]} on the server")
        assert job["node_name"] == "server"
        # The Trainer saves within a step, and finishes that step before it stops.
        assert after[0] in (before[-1], before[-1] + 1)
        assert (self.project / "runs/weights").read_text() == weights


@pytest.fixture(scope="module")
def weights(tmp_path_factory):
    """Those of a local run that is not interrupted."""
    folder = tmp_path_factory.mktemp("local")
    call(sys.executable, HERE / "train.py", cwd=folder)
    return (folder / "runs/weights").read_text()


@pytest.fixture
def lab():
    with Lab.temporary() as lab:
        lab.set_up()
        yield lab
        call("scancel", "--user", "ada")
        until_allocations_end()
        for log in HOME.glob("slurm-*.out"):
            print(f"--- {log.name}\n{log.read_text()}")
            log.unlink()


def until_allocations_end():
    until("the allocations have ended", lambda: not call("squeue", "--noheader"), 300)


def test_an_allocation_reaches_its_time_limit(lab, weights):
    lab.sbatch(SCRIPT, "--time=3")
    lab.begin_training()
    until_allocations_end()
    lab.finish_training(weights)


@pytest.mark.parametrize("options", [[], ["--batch", "--signal=TERM"]], ids=["plain", "signal"])
def test_an_allocation_is_cancelled(lab, weights, options):
    allocation = lab.sbatch(SCRIPT)
    lab.begin_training()
    call("scancel", *options, allocation)
    until_allocations_end()
    lab.finish_training(weights)


def test_an_allocation_behind_a_tunnel_is_cancelled(lab, weights, request):
    nft = ["nsenter", "--net=/run/netns/compute", "nft"]
    call(*nft, "--file", "-", input=ONLY_SSH_AND_SLURM)
    request.addfinalizer(lambda: call(*nft, "delete table inet closed"))

    allocation = lab.sbatch(SCRIPT.replace("gpuvine up", f"{TUNNEL}gpuvine up"))
    lab.begin_training()
    call("scancel", allocation)
    until_allocations_end()
    lab.finish_training(weights)


def test_a_container_is_stopped(lab, weights):
    # The environment stands for an image that has the user's programs.
    programs = ["-v", f"{sys.prefix}:{sys.prefix}:ro", "-e", f"PATH={PATH}:/usr/local/bin"]
    options = ["--shm-size", "8g", "--stop-timeout", "120", "-e", "GPUVINE_IDLE=10m", *programs]
    env = {**os.environ, "GPUVINE_JOIN": (HOME / "ticket").read_text().strip()}
    run = ["podman", "run", "-d", "-e", "GPUVINE_JOIN", *options, "gpuvine", *GPUS]
    container = call(*run, env=env).strip()
    try:
        lab.begin_training()
        call("podman", "stop", container)
        assert call("podman", "wait", container) == "0\n"
    finally:
        subprocess.run(["podman", "logs", container], check=False)
        call("podman", "rm", "--force", "--time", "0", container)
    lab.finish_training(weights)
