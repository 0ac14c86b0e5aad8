"""Programs that need several jobs: a pipeline, Optuna, MLflow, orbax, DVC and a C extension.

Each project has a list of its packages, so they are not among those of the other tests.
"""

import json
import os
import shutil
import socket
import sys
import urllib.request
from pathlib import Path

import pytest
from compare import files
from mesh import LAPTOP, NETWORK, PAUSED, SERVER, until
from sides import COMMIT

SETTINGS = {"MLFLOW_DISABLE_TELEMETRY": "true", "DVC_NO_ANALYTICS": "1", "JAX_PLATFORMS": "cpu"}


class Project:
    """A copy of a folder in `workflows/`, with its packages in `.venv`."""

    def __init__(self, mesh, name, side):
        self.mesh = mesh
        self.folder = shutil.copytree(Path(__file__).parent / "workflows" / name, mesh.root / side)
        install = "uv venv -q -p /usr/bin/python3; uv pip install -q -r requirements.txt"
        mesh.start(["sh", "-ec", install], self.folder, {"PATH": os.environ["PATH"]}).output()

    def local(self, script, index=0):
        env = {**SETTINGS, "SLURM_ARRAY_TASK_ID": str(index)}
        return self.mesh.start(["sh", "-ec", f". .venv/bin/activate; {script}"], self.folder, env)

    def gpuvine(self, command, line):
        variables = [f"--env={name}={value}" for name, value in {**NETWORK, **SETTINGS}.items()]
        return self.mesh.gpuvine(command, *variables, *line.split(), folder=self.folder)

    def submit(self, line):
        return self.gpuvine("submit", line).output().strip()

    def wait(self, job):
        self.mesh.gpuvine("wait", job).output()


def both(mesh, name):
    return Project(mesh, name, "local"), Project(mesh, name, "remote")


@pytest.mark.quick
def test_a_pipeline_runs_with_the_laptop_closed(mesh):
    mesh.add("beta", *SERVER)
    mesh.daemons["laptop"].kill()
    mesh.up("laptop", *LAPTOP)
    until("the laptop is back", lambda: sum(it["linked"] for it in mesh.ask("nodes")) >= 2, 60)
    local, remote = both(mesh, "pipeline")
    for seed in (1, 2):
        local.local(
            f"for it in prepare train evaluate; do python steps.py $it {seed}; done"
        ).output()
        first = remote.submit(f"--hold -w alpha --out work steps.py prepare {seed}")
        second = remote.submit(f"--after {first} -w beta --out work steps.py train {seed}")
        last = remote.submit(f"--after {second} --out work steps.py evaluate {seed}")
        mesh.daemons["laptop"].kill()
        mesh.on("alpha", "release", first).output()
        mesh.on("alpha", "wait", last).output()
        mesh.up("laptop", *LAPTOP)
        remote.wait(last)
        assert files(remote.folder / "work") == files(local.folder / "work")
    assert len(set((remote.folder / "work/errors").read_text().split())) == 2


@pytest.mark.quick
def test_optuna_keeps_all_trials_of_an_array(mesh):
    local, remote = both(mesh, "optuna")
    for index in range(4):
        local.local("python sweep.py 3", index).output()
    created = remote.submit("--out study.db sweep.py 0")
    remote.wait(remote.submit(f"--after {created} --array 0-3 --out study.db sweep.py 3"))
    values = [json.loads(it.local("python sweep.py 0").output()) for it in (local, remote)]
    assert values[0] == values[1] and len(set(values[1])) == 12


def test_the_ui_of_mlflow_shows_two_runs_at_once(mesh):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def ask(action, question):
        url = f"http://127.0.0.1:{port}/api/2.0/mlflow/{action}"
        headers = {"Content-Type": "application/json"}
        with direct.open(urllib.request.Request(url, json.dumps(question).encode(), headers)) as it:
            return json.load(it)

    for is_remote, project in enumerate(both(mesh, "mlflow")):
        project.local("python track.py before").output()
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        ui = project.local(
            "export MLFLOW_SERVER_ENABLE_JOB_EXECUTION=false;"
            f"mlflow ui --backend-store-uri sqlite:///mlflow.db --workers 1 --port {port}"
        ).until_printed("Uvicorn running")
        assert len(ask("runs/search", {"experiment_ids": ["0"]})["runs"]) == 1
        runs = [
            project.gpuvine("run", f"--out mlflow.db --out mlruns track.py {name}")
            if is_remote
            else project.local(f"python track.py {name}")
            for name in ("one", "two")
        ]
        for run in runs:
            run.output()
        found = [it["info"] for it in ask("runs/search", {"experiment_ids": ["0"]})["runs"]]
        notes = [Path(it["artifact_uri"], "note.txt").read_text() for it in found]
        assert sorted(notes) == ["before", "one", "two"]
        ask("experiments/create", {"name": "written by the UI"})
        ui.kill()


def test_orbax_resumes_after_a_time_limit(mesh):
    local, remote = both(mesh, "orbax")
    local.local("python train.py 2").output()
    local.local("python train.py 5 pause").until_printed(PAUSED).kill()
    remote.gpuvine("run", "--out runs train.py 2").output()
    limited = remote.gpuvine("run", "-J limited -t 1h --out runs train.py 5 pause")
    limited.until_printed(PAUSED)
    mesh.gpuvine("update", "limited", "--time", "1s").output()
    assert limited.wait() == 124
    assert [sorted(os.listdir(it.folder / "runs")) for it in (local, remote)] == [["4", "5"]] * 2
    printed = remote.gpuvine("run", "--out runs train.py 7").output()
    assert printed == local.local("python train.py 7").output()
    assert printed.startswith("from 5\n")


def test_dvc_runs_an_experiment(mesh):
    local, remote = both(mesh, "dvc")
    for project in (local, remote):
        project.local(
            f"git init -q; dvc init -q; dvc config core.check_update false {COMMIT}"
        ).output()
    for rate in (2, 3):
        local.local(f"dvc exp run -S rate={rate}").output()
        remote.gpuvine("run", f"--out . dvc exp run -S rate={rate}").output()
        for name in ("metrics.json", "params.yaml", "dvc.lock"):
            assert (remote.folder / name).read_text() == (local.folder / name).read_text()


@pytest.mark.quick
def test_each_element_of_an_array_has_the_c_extension(mesh):
    local, remote = both(mesh, "extension")
    for built in remote.folder.glob("*.so"):
        built.unlink()
    expected = local.local("python main.py").output()
    for deps in ("requirements.txt", "setup.py"):
        job = remote.submit(f"--array 0-3 --deps {deps} main.py")
        remote.wait(job)
        for index in range(4):
            assert mesh.gpuvine("logs", "--stdout", f"{job}.{index}").output() == expected == "42\n"


def test_a_model_of_the_hub_is_there_without_a_network(mesh, new_project):
    name = "sentence-transformers/all-MiniLM-L6-v2"
    load = (
        f"import transformers as t; print(t.AutoModel.from_pretrained('{name}').num_parameters())"
    )
    line = ["--", sys.executable, "-c", load]
    folder = new_project()
    for receipt in (": sent ", ": nothing to send"):
        job = mesh.gpuvine("run", "-v", f"--data=hf://{name}", *line, folder=folder)
        assert job.output() == "22713216\n" and name + receipt in job.stderr
