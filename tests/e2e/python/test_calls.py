"""What travels to a node and back: functions, arguments, results and files."""

import hashlib
import os
import subprocess
import tempfile
from datetime import timedelta
from pathlib import Path

import cloudpickle
import gpuvine
import pytest
from isolated_mesh import HERE, PACKAGE
from jupyter_client.manager import start_new_kernel

pytestmark = pytest.mark.usefixtures("lab")

SCRIPT = """
import dataclasses, gpuvine, helper

@dataclasses.dataclass
class Loss:
    value: int

def train(rate):
    return Loss(helper.double(rate))

print(list(gpuvine.Executor().map(train, [1, 2])) == [Loss(2), Loss(4)])
print(gpuvine.Executor().submit(train, None).exception().__cause__)
"""

PICKLES = """
import gpuvine, multiprocessing, pickle

class Model:
    size = 3

def square(number):
    return number * number

def train(method, model):
    with multiprocessing.get_context(method).Pool(2) as pool:
        return pool.map(square, [2, pickle.loads(pickle.dumps(model)).size])

print(*gpuvine.Executor().map(train, ["fork", "spawn"], [Model(), Model()]))
"""

VERSION = """
import gpuvine, sys
ex = gpuvine.Executor(env={"PATH": sys.argv[1] + "/usr/local/bin:/usr/bin:/bin"})
future = ex.submit(lambda: sys.version_info[:2])
print(future.exception() or future.result())
"""


def test_the_machines_share_no_folder(lab):
    Path("sent").touch()
    paths = [Path("sent").resolve(), lab.files / "installed", PACKAGE / "gpuvine"]
    assert list(gpuvine.Executor().map(os.path.exists, paths)) == [True, False, False]
    assert os.listdir(lab.root / "alpha") == []


def test_a_script_sends_its_functions_and_imports_its_neighbours(lab):
    Path("scripts").mkdir()
    Path("scripts/main.py").write_text(SCRIPT)
    Path("scripts/helper.py").write_text("import gpuvine\ndef double(n): return 2 * n")
    printed = lab.python("scripts/main.py").output()
    assert printed.startswith("True\n")
    assert 'main.py", line 9, in train\n    return Loss(helper.double(rate))' in printed


def test_a_call_can_pickle_the_classes_and_functions_of_its_script(lab):
    Path("main.py").write_text(PICKLES)
    assert lab.python("main.py").output() == "[4, 9] [4, 9]\n"


def test_a_program_for_the_released_package_works(lab):
    assert lab.python(HERE / "programs/released_3df14bfa.py").output() == "no_such_job\n"


def test_a_notebook_sends_the_functions_of_its_cells():
    manager, client = start_new_kernel()
    printed = []
    cells = [
        "import gpuvine\nfactor = 3\nclass Bad(Exception): pass",
        "def train(n):\n    if n < 0: raise Bad(n)\n    return factor * n",
        "ex = gpuvine.Executor()\nprint(list(ex.map(train, [1, 2])))",
        "factor = 5\nfuture = ex.submit(train, 1)",
        "import asyncio\nprint(await asyncio.wrap_future(future))",
        "print(type(ex.submit(train, -1).exception()) is Bad)",
    ]
    try:
        for cell in cells:
            reply = client.execute_interactive(cell, output_hook=printed.append)
            assert reply["content"]["status"] == "ok", reply["content"]
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)
    assert "".join(it["content"].get("text", "") for it in printed) == "[3, 6]\n5\nTrue\n"


def test_a_future_is_found_again_after_its_process_has_ended(lab):
    submit = "ex = gpuvine.Executor(hold=True); print(ex.submit(lambda: {1: 2}).job_id)"
    submit += "; print(ex.submit_array(lambda n: 1 / n, [0, 4])[0].job_id[:-2])"
    single, array = lab.python("-c", f"import gpuvine; {submit}").output().split()
    future = gpuvine.future(single)
    assert not future.done()
    lab.gpuvine("release", single, array).output()
    assert future.result() == gpuvine.future(single).result() == {1: 2}
    assert gpuvine.future(f"{array}.1").result() == 0.25
    assert isinstance(gpuvine.future(f"{array}.0").exception(), ZeroDivisionError)
    with pytest.raises(ValueError, match=f"such as {array}.0"):
        gpuvine.future(array)
    with pytest.raises(gpuvine.Error, match="no job `nonesuch`"):
        gpuvine.future("nonesuch")


def test_arguments_and_results_of_100_mb():
    data = os.urandom(100_000_000)
    result = gpuvine.Executor().submit(lambda it: it[::-1], data).result()
    assert hashlib.sha256(result).digest() == hashlib.sha256(data[::-1]).digest()


def test_the_files_of_out_are_there_when_a_future_is_done():
    def save(n):
        os.makedirs("runs", exist_ok=True)
        os.chdir("runs")
        Path(str(n)).write_text("saved")
        return n

    ex = gpuvine.Executor(out=Path("runs"), time=timedelta(hours=1))
    assert ex.submit(save, 0).result() == 0 and os.listdir("runs") == ["0"]
    assert next(ex.map(save, [1, 2])) == 1 and sorted(os.listdir("runs")) == ["0", "1", "2"]


def test_a_call_needs_no_project(monkeypatch):
    monkeypatch.chdir(os.environ["HOME"])
    assert gpuvine.Executor().submit(abs, -1).result() == 1


def test_the_temporary_folder_may_be_in_the_project(monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", tempfile.mkdtemp(dir=Path.cwd()))
    assert gpuvine.Executor().submit(abs, -1).result() == 1


def test_another_version_of_python_is_avoided_or_named(lab):
    python = os.environ.get("GPUVINE_PYTHON_39") or pytest.skip("GPUVINE_PYTHON_39 is not set")
    Path("cloudpickle").symlink_to(Path(cloudpickle.__file__).parent)
    only_39 = Path(tempfile.mkdtemp(dir=lab.root))
    only_39.chmod(0o755)
    (only_39 / "python3.9").symlink_to(python)

    def run(path):
        return lab.python("-c", VERSION, path, program=python).output()

    assert "but the function comes from Python 3.9: give the project a list" in run("")
    assert run(f"{only_39}:") == "(3, 9)\n"
    Path("requirements.txt").touch()
    assert run(f"{only_39}:") == "(3, 9)\n"


def test_commands_jobs_gpus_and_logs():
    future = gpuvine.submit("echo one; echo two; echo three >&2", gpus=0, name="echo")
    job = future.result()
    assert (job.id, job.state, job.exit_code) == (future.job_id, "succeeded", 0)
    assert gpuvine.future("echo").result() == job
    assert job in gpuvine.jobs(state="ended", owner="ada")
    assert gpuvine.jobs(owner="bob") == []
    assert gpuvine.logs(job.id) == "one\ntwo\nthree\n"
    assert gpuvine.logs("echo", stream="stdout", tail=1) == "two\n"
    assert [(it.node_name, it.index) for it in gpuvine.gpus()] == [("alpha", n) for n in range(4)]
    error = gpuvine.submit(["sh", "-c", "echo why >&2; exit 3"]).exception()
    assert (error.code, error.exit_code) == ("failed", 3) and "exit code 3 (why)" in str(error)
    error = gpuvine.submit("exit $GPUVINE_ARRAY_INDEX", array="0-1").exception()
    assert "1 succeeded, 1 failed" in str(error)


def test_jobs_are_compared_by_their_metrics():
    for loss in ("0.5", "nan", "0.25"):
        gpuvine.submit(["sh", "-c", "echo step 1 loss $0", loss], name="fit").result()
    runs = gpuvine.compare("fit")
    assert [str(run.metrics["loss"]) for run in runs] == ["0.25", "0.5", "nan"]
    assert "0.25" in str(runs[0].arguments) and runs[0].state == "succeeded"


def test_the_daemon_of_a_user_is_found_without_a_variable(lab, monkeypatch):
    Path("gpuvine").symlink_to(lab.root / "laptop")
    monkeypatch.delenv("GPUVINE_DIR")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(Path("none").resolve()))
    monkeypatch.setenv("XDG_STATE_HOME", str(Path.cwd()))
    assert len(gpuvine.gpus()) == 4


def test_variables_are_not_among_the_arguments_of_a_process(monkeypatch):
    lines = []
    start = subprocess.Popen.__init__

    def record(self, words, **options):
        lines.append(" ".join(map(str, words)))
        start(self, words, **options)

    monkeypatch.setattr(subprocess.Popen, "__init__", record)
    executor = gpuvine.Executor(env={"TOKEN": "hunter2"})
    assert executor.submit(os.getenv, "TOKEN").result() == "hunter2"
    assert any(" submit " in line for line in lines)
    assert not any("hunter2" in line for line in lines)
