"""Runs Python functions and commands on the GPUs of a gpuvine mesh.

>>> with gpuvine.Executor(gpus=1, time="2h") as ex:
...     losses = list(ex.map(train, [1e-3, 3e-4]))
"""

from ._connect import connect
from ._errors import Error, JobError, RemoteError, RemoteTraceback, Unreachable
from ._executor import Executor, future, submit
from ._future import Future
from ._options import Options
from ._views import Gpu, Job, Run, Service, cancel, compare, gpus, jobs, logs, services

__all__ = [
    "Error",
    "Executor",
    "Future",
    "Gpu",
    "Job",
    "JobError",
    "Options",
    "RemoteError",
    "RemoteTraceback",
    "Run",
    "Service",
    "Unreachable",
    "cancel",
    "compare",
    "connect",
    "future",
    "gpus",
    "jobs",
    "logs",
    "services",
    "submit",
]
