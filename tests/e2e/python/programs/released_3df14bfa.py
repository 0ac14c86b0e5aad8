"""A user's program for the package of 0.1.2 (3df14bfa). Do not edit it: a change that needs an
edit here breaks users."""

import gpuvine

options: gpuvine.Options = {"gpus": 1, "time": "5m", "env": {"SEED": "1"}}
with gpuvine.Executor(max_workers=2, **options) as executor:
    assert list(executor.map(pow, [2, 3], [3, 2], chunksize=2)) == [8, 9]
    (element,) = executor.submit_array(abs, [-4])
    assert isinstance(element, gpuvine.Future)
    assert gpuvine.future(element.job_id).result() == 4
    error = executor.submit(int, "x").exception()
    assert isinstance(error, ValueError) and isinstance(error.__cause__, gpuvine.RemoteTraceback)

job = gpuvine.submit(["seq", "3"], name="count").result()
assert isinstance(job, gpuvine.Job)
assert (job.name, job.state, job.exit_code) == ("count", "succeeded", 0)
assert gpuvine.logs(job.id, stream="stdout", tail=1) == "3\n"
assert job.id in [listed.id for listed in gpuvine.jobs(owner="ada")]
assert {type(gpu) for gpu in gpuvine.gpus()} == {gpuvine.Gpu}

failed = gpuvine.submit(["sh", "-c", "exit 3"])
error = failed.exception()
assert isinstance(error, gpuvine.JobError)
assert (error.job_id, error.exit_code) == (failed.job_id, 3)
assert issubclass(gpuvine.RemoteError, gpuvine.Error)
assert issubclass(gpuvine.Unreachable, gpuvine.Error)
try:
    gpuvine.cancel("unknown", now=True)
except gpuvine.Error as refusal:
    print(refusal.code)
