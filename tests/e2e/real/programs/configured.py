"""A Hydra application that logs its settings, and writes a result next to that log."""

import logging
from pathlib import Path

import hydra
from hydra.core.hydra_config import HydraConfig


@hydra.main(version_base=None, config_path=".", config_name="config")
def main(config):
    logging.getLogger(__name__).info("lr is %s in %s", config.lr, Path.cwd())
    (Path(HydraConfig.get().runtime.output_dir) / "result.txt").write_text(f"{config.lr * 2}\n")


main()
