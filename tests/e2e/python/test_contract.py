"""`Executor` and `Future` behave as those of `concurrent.futures`."""

import asyncio
import concurrent.futures as cf
import queue
import sys

import gpuvine
import pytest
from isolated_mesh import gate, until_running

pytestmark = pytest.mark.usefixtures("lab")


def test_a_call_gets_its_arguments_and_gpus():
    def call(a, *, fn):
        import os

        return a, fn, os.environ["GPUVINE_NODE"], os.environ["GPUVINE_GPU_COUNT"], os.environ["X"]

    with gpuvine.Executor(gpus=2, time="2h", env={"X": "a=b c"}) as ex:
        future = ex.submit(call, 1, fn=2)
    assert isinstance(ex, cf.Executor) and isinstance(future, cf.Future)
    assert future.result(0) == (1, 2, "alpha", "2", "a=b c")
    assert not future.cancel() and not future.running()


def test_map_is_one_array_and_keeps_the_order():
    with gpuvine.Executor(name="ordered") as ex:
        assert list(ex.map(pow, range(40), iter([2] * 50))) == [n * n for n in range(40)]
        assert list(ex.map(abs, [])) == []
    [job] = [job for job in gpuvine.jobs() if job.name == "ordered"]
    assert job.raw["array"]["spec"] == "0-39"


def test_chunks_are_the_elements_of_the_array():
    with gpuvine.Executor(max_workers=2, name="chunks") as ex:
        assert list(ex.map(divmod, range(10), [3] * 10, chunksize=4)) == [
            divmod(n, 3) for n in range(10)
        ]
        with pytest.raises(ValueError, match="chunksize is 0"):
            ex.map(abs, [1], chunksize=0)
    [job] = [job for job in gpuvine.jobs() if job.name == "chunks"]
    assert job.raw["array"]["spec"] == "0-2%2"


def test_map_raises_at_the_call_that_has_failed():
    with gpuvine.Executor() as ex:
        results = ex.map(lambda n: 6 // n, [3, 0, 1])
        assert next(results) == 2
        with pytest.raises(ZeroDivisionError):
            next(results)


def test_a_timeout_of_map_cancels_the_calls_that_wait():
    with gpuvine.Executor(hold=True, name="late") as ex, pytest.raises(cf.TimeoutError):
        next(ex.map(abs, range(5), timeout=0.1))
    assert gpuvine.future("late.0").exception().code == "cancelled"


def test_results_come_as_they_are_completed(lab):
    with gpuvine.Executor() as ex:
        first, second = ex.submit_array(gate(), "ab")
        with pytest.raises(cf.TimeoutError):
            first.result(0.1)
        completed = cf.as_completed([first, second])
        lab.open_gate(second)
        assert next(completed) is second
        assert cf.wait([first, second], return_when=cf.FIRST_COMPLETED) == ({second}, {first})
        lab.open_gate(first)
        assert next(completed).result() == "a"


def test_only_a_call_that_waits_can_be_cancelled(lab):
    with gpuvine.Executor(gpus=4) as ex:
        running = ex.submit(gate(), 1)
        until_running(running)
        waiting, called = ex.submit(abs, 1), []
        waiting.add_done_callback(called.append)
        assert not running.cancel()
        assert not waiting.running() and waiting.cancel() and waiting.cancel()
        assert waiting.cancelled() and called == [waiting]
        assert cf.wait([waiting], timeout=0).done == {waiting}
        with pytest.raises(cf.CancelledError):
            waiting.result()
        lab.open_gate(running)
    assert running.result() == 1
    assert "cancelled before it started" in str(gpuvine.future(waiting.job_id).exception())


def test_shutdown_cancels_what_waits_and_refuses_more(lab):
    ex = gpuvine.Executor(gpus=4)
    first, *others = ex.submit_array(gate(), range(30))
    until_running(first)
    ex.shutdown(wait=False, cancel_futures=True)
    assert all(future.cancelled() for future in others) and first.running()
    with pytest.raises(RuntimeError, match="after shutdown"):
        ex.submit(abs, 1)
    with pytest.raises(RuntimeError, match="after shutdown"):
        ex.map(abs, [1])
    lab.open_gate(first)
    ex.shutdown()
    assert first.result(0) == 0


def test_short_calls_are_either_cancelled_or_complete():
    ex = gpuvine.Executor()
    futures = ex.submit_array(abs, range(60))
    futures[10].result()
    ex.shutdown(cancel_futures=True)
    assert all(it.cancelled() or it.result(0) == n for n, it in enumerate(futures))


def test_callbacks_may_submit_and_may_fail():
    ex, later = gpuvine.Executor(), queue.SimpleQueue()
    for future in ex.submit_array(abs, range(6)):
        future.add_done_callback(lambda done: later.put(ex.submit(str, done.result())))
        future.add_done_callback(lambda _: 1 / 0)
    assert sorted(later.get().result() for _ in range(6)) == list("012345")


def test_a_callback_that_exits_does_not_stop_other_futures(lab):
    with gpuvine.Executor(hold=True) as ex:
        futures = ex.submit_array(abs, range(12))
        for future in futures:
            future.add_done_callback(sys.exit)
        lab.gpuvine("release", futures[0].job_id.partition(".")[0]).output()
    assert [future.result(0) for future in futures] == list(range(12))


def test_asyncio_can_use_it():
    async def main():
        return await asyncio.get_running_loop().run_in_executor(gpuvine.Executor(), abs, -3)

    assert asyncio.run(main()) == 3
