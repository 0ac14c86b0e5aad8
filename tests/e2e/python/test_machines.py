"""Daemons and nodes that restart or are lost, and jobs that use several machines."""

import contextlib
import os

import gpuvine
import psutil
import pytest
from isolated_mesh import gate, until_running
from mesh import LAPTOP, until


def test_futures_survive_a_restart_of_the_daemon_but_not_its_loss(own_lab):
    ex = gpuvine.Executor()
    patient = [ex.submit(gate(), 0), *ex.submit_array(gate(), [1, 2])]
    hasty = gpuvine.Executor(patience=1).submit(gate(), 3)
    until_running(*patient, hasty)
    own_lab.daemons["laptop"].kill()
    with pytest.raises(gpuvine.Unreachable, match="gave up .* cannot reach the daemon"):
        hasty.result()
    with pytest.raises(gpuvine.Unreachable, match="cannot reach the daemon"):
        gpuvine.gpus()
    own_lab.start_laptop()
    futures = [*patient, gpuvine.future(hasty.job_id)]
    for future in futures:
        own_lab.open_gate(future)
    assert [future.result() for future in futures] == [0, 1, 2, 3]


def test_the_only_server_is_lost(own_lab):
    ex = gpuvine.Executor(gpus=2, patience=1)
    ended = ex.submit(abs, 1)
    ended.result()
    futures = [ex.submit(gate()), *ex.submit_array(gate(), range(5))]
    until_running(*futures[:2])
    own_lab.daemons["alpha"].kill()
    for future in [gpuvine.future(ended.job_id, patience=1), *futures]:
        with pytest.raises(gpuvine.Unreachable, match="alpha"):
            future.result()


def test_a_node_is_lost_while_the_home_continues(own_lab):
    own_lab.add_server("beta", "sim:2xH100-80G", always_on="false")
    ex = gpuvine.Executor(gpus="h100:1", patience=1)
    futures = [ex.submit(gate()), *ex.submit_array(gate(), range(3))]
    until_running(*futures[:2])
    futures.append(ex.submit(abs, 1))
    own_lab.daemons["beta"].kill()
    for future in futures:
        with pytest.raises(gpuvine.Error, match="beta|h100|GPU"):
            future.result()


def test_a_result_is_found_after_the_loss_of_its_home(own_lab):
    own_lab.add_server("beta", "sim:2xH100-80G", always_on="false")
    ex = gpuvine.Executor(gpus="h100:1")
    futures = [ex.submit(abs, -1), *ex.submit_array(abs, [-2])]
    ex.shutdown()
    own_lab.daemons["alpha"].kill()
    until("alpha is down", lambda: any(it["state"] == "down" for it in own_lab.ask("nodes")))
    assert [gpuvine.future(it.job_id, patience=1).result() for it in futures] == [1, 2]


def test_a_killed_supervisor_loses_the_job(own_lab):
    future = gpuvine.Executor().submit(gate())
    until_running(future)
    server = psutil.Process(own_lab.daemons["alpha"].popen.pid)
    for process in server.children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if "__supervisor" in process.cmdline():
                process.kill()
    assert future.exception().code == "lost"


def test_a_call_on_two_nodes_and_from_another_machine(own_lab, monkeypatch):
    def call(failing):
        if os.environ["RANK"] == failing:
            raise KeyError(os.environ["NODE_RANK"])
        return os.environ["RANK"], os.environ["WORLD_SIZE"]

    own_lab.add_server("beta")
    ex = gpuvine.Executor(nodes=2, ntasks_per_node=2)
    good, bad = ex.submit(call, None), ex.submit(call, "3")
    assert good.result() == ("0", "4")
    assert repr(bad.exception()) == "KeyError('1')"

    [element] = gpuvine.Executor().submit_array(print, ["hello"])
    element.result()
    own_lab.add("desk", *LAPTOP)
    monkeypatch.setenv("GPUVINE_SOCKET", str(own_lab.root / "desk/gpuvine.sock"))
    until("the desk knows the jobs", lambda: len(gpuvine.jobs()) == 3)
    assert gpuvine.future(good.job_id).result() == ("0", "4")
    assert gpuvine.future(element.job_id).result() is None
    assert gpuvine.logs(element.job_id) == "hello\n"
