"""A launcher for Hydra: `python train.py --multirun hydra/launcher=gpuvine lr=0.1,0.01`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import gpuvine
from hydra.core.config_store import ConfigStore
from hydra.core.utils import JobReturn
from hydra.plugins.launcher import Launcher
from hydra.types import HydraContext, TaskFunction
from omegaconf import DictConfig, OmegaConf


class GpuvineLauncher(Launcher):
    """Its settings are the arguments of `gpuvine.Executor`."""

    def __init__(self, **settings: Any) -> None:
        self.options = {
            name: OmegaConf.to_object(value) if OmegaConf.is_config(value) else value
            for name, value in settings.items()
            if value is not None
        }

    def setup(
        self, *, hydra_context: HydraContext, task_function: TaskFunction, config: DictConfig
    ) -> None:
        self.sweep = hydra_context, task_function, config

    def launch(
        self, job_overrides: Sequence[Sequence[str]], initial_job_idx: int
    ) -> Sequence[JobReturn]:
        from gpuvine._hydra import launch

        return launch(*self.sweep, job_overrides, initial_job_idx, self.options)


ConfigStore.instance().store(
    group="hydra/launcher",
    name="gpuvine",
    node={
        "_target_": f"{__name__}.GpuvineLauncher",
        **dict.fromkeys(["max_workers", "patience", *gpuvine.Options.__annotations__]),
    },
    provider="gpuvine",
)
