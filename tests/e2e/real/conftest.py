"""Fixtures: a mesh, and a project in which a scenario runs locally and through that mesh."""

import shutil
from pathlib import Path

import pytest
from compare import files, steady
from mesh import NO_GPUS, SERVER, Mesh
from sides import COMMIT, Local, Remote

HERE = Path(__file__).parent


@pytest.fixture
def mesh():
    with Mesh.temporary(parent=None) as mesh:
        # Always on: a job leaves a lost server only if another node holds its record.
        mesh.add("laptop", "--gpus", NO_GPUS)
        mesh.add("alpha", *SERVER)
        yield mesh


@pytest.fixture
def new_project(mesh):
    """Creates the project, always at the same path: programs write that into their files."""

    def create(example=False):
        project = mesh.root / "project"
        shutil.rmtree(project, ignore_errors=True)
        leftovers = shutil.ignore_patterns("__pycache__", "runs")
        finetune = HERE.parents[2] / "examples/finetune"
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
