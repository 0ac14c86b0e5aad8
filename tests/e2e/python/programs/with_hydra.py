"""An ordinary program for Hydra. It writes its result into the folder of its run."""

import logging
import os
from dataclasses import dataclass
from pathlib import Path

import hydra
from hydra.core.config_store import ConfigStore
from hydra.core.hydra_config import HydraConfig
from omegaconf import OmegaConf


@dataclass
class Config:
    rate: int = 1
    doubled: str = "${double:${rate}}"


ConfigStore.instance().store(name="config", node=Config)
OmegaConf.register_new_resolver("double", lambda value: 2 * value)


@hydra.main(version_base=None, config_name="config")
def train(config):
    logging.getLogger(__name__).info("training with %s", config.rate)
    result = f"{12 // config.rate} {config.doubled} {os.environ['GPUVINE_GPU_COUNT']}"
    Path(HydraConfig.get().runtime.output_dir, "result").write_text(result)


if __name__ == "__main__":
    train()
