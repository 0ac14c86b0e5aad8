"""Fixtures: a mesh, and a project in which a scenario runs locally and through that mesh."""

import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest
from compare import files, steady
from mesh import NO_GPUS, SERVER, Mesh
from sides import Local, Remote

HERE = Path(__file__).parent

# Both sides get the same commit.
COMMIT = """
git init -q -b main
git remote add origin https://git.example/ada/project.git
git config user.name ada
git config user.email ada@git.example
git add .
GIT_AUTHOR_DATE='@1700000000 +0000' GIT_COMMITTER_DATE='@1700000000 +0000' git commit -qm first
git tag v1
"""


def pytest_configure():
    # Stop the daemons also when `timeout` ends the tests.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if report.skipped and os.environ.get("CI") == "true":
        report.outcome = "failed"
        report.longrepr = f"no test may be skipped in CI: {report.longrepr}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return (yield from pytest_runtest_makereport())


@pytest.fixture
def mesh():
    # pytest's own folders have paths too long for sockets, and other users cannot enter them.
    with tempfile.TemporaryDirectory(prefix="gpuvine-") as root:
        os.chmod(root, 0o755)
        mesh = Mesh(Path(root).resolve())
        try:
            # Always on: a job leaves a lost server only if another node holds its record.
            mesh.add("laptop", "--gpus", NO_GPUS)
            mesh.add("alpha", *SERVER)
            yield mesh
        finally:
            mesh.stop()


@pytest.fixture
def new_project(mesh):
    """Creates the project, always at the same path: programs write that into their files."""

    def create(example=False):
        project = mesh.root / "project"
        shutil.rmtree(project, ignore_errors=True)
        leftovers = shutil.ignore_patterns("__pycache__", "runs")
        finetune = HERE.parents[1] / "examples/finetune"
        if example:
            folder = shutil.copytree(finetune, project / "examples/finetune", ignore=leftovers)
        else:
            folder = shutil.copytree(HERE / "programs", project, ignore=leftovers)
            shutil.copy(finetune / "train.py", project)
        mesh.start(["sh", "-ec", COMMIT], project).output()
        return folder

    return create


@pytest.fixture
def on_both_sides(mesh, new_project):
    """Runs a scenario on each side, and compares the texts that it returns and the files."""

    def run(scenario, example=False):
        outcomes = []
        for side in (Local, Remote):
            folder = new_project(example)
            printed = [steady(text) for text in scenario(side(mesh, folder))]
            outcomes.append((printed, files(folder)))
        (local_printed, local_files), (printed, found) = outcomes
        assert printed == local_printed
        assert sorted(found) == sorted(local_files)
        for name, contents in found.items():
            assert contents == local_files[name], name
        return printed, found

    return run
