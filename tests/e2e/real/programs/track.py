"""Records a run with wandb, and a file with it."""

import sys
from pathlib import Path

import wandb

with wandb.init(project="real", mode="offline", id=sys.argv[1], config={"lr": 0.1}) as run:
    for step in range(5):
        run.log({"loss": 1 / (step + 1)})
    (Path(run.dir) / "notes.txt").write_text(f"run {run.id}\n")
