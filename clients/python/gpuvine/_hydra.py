"""Runs a sweep of Hydra as one array job. The plugin is in `hydra_plugins.gpuvine_launcher`.

The code is here because jobs get this package, but not that one.
"""

from __future__ import annotations

import functools
import logging
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from hydra.core.singleton import Singleton
from hydra.core.utils import JobReturn, JobStatus, filter_overrides, run_job, setup_globals
from hydra.types import HydraContext, TaskFunction
from omegaconf import DictConfig, open_dict

from ._executor import Executor
from ._future import Future
from ._options import as_list
from ._views import cancel

log = logging.getLogger("gpuvine")


def launch(
    context: HydraContext,
    function: TaskFunction,
    config: DictConfig,
    overrides: Sequence[Sequence[str]],
    first: int,
    options: dict[str, Any],
) -> list[JobReturn]:
    setup_globals()
    folder = Path(str(config.hydra.sweep.dir))
    folder.mkdir(parents=True, exist_ok=True)
    # The configurations are composed here, because their files may be outside of the project.
    runs = [context.config_loader.load_sweep_config(config, list(it)) for it in overrides]
    for number, run in enumerate(runs, first):
        with open_dict(run):
            run.hydra.job.num = number
    out = [*as_list(options.get("out")), os.path.relpath(folder)]
    options = {"name": config.hydra.job.name, **options, "out": out}
    start = functools.partial(run_on_node, context, function, Singleton.get_state())
    futures = Executor(**options).submit_array(start, runs)
    try:
        for number, (words, future) in enumerate(zip(overrides, futures), first):
            changed = " ".join(filter_overrides(words))
            log.info("\t#%d : %s (job %s)", number, changed, future.job_id)
        return [outcome(*each) for each in zip(futures, overrides)]
    except KeyboardInterrupt:
        cancel(futures[0].job_id.partition(".")[0])
        raise


def outcome(future: Future[JobReturn], overrides: Sequence[str]) -> JobReturn:
    """A run that has failed does not hide the results of the others from the sweeper."""
    if error := future.exception():
        return JobReturn(list(overrides), status=JobStatus.FAILED, _return_value=error)
    return future.result()


def run_on_node(
    context: HydraContext, function: TaskFunction, state: Any, config: DictConfig
) -> JobReturn:
    Singleton.set_state(state)
    setup_globals()
    with open_dict(config):
        config.hydra.job.id = os.environ["GPUVINE_JOB_ID"]
    result = run_job(
        task_function=function,
        config=config,
        job_dir_key="hydra.sweep.dir",
        job_subdir_key="hydra.sweep.subdir",
        hydra_context=context,
    )
    # Raises the exception of a failed run, so that the job fails and the traceback comes back.
    _ = result.return_value
    return result
