"""Writes 50 points for TensorBoard, and pauses after the first 4."""

import sys

from pause import pause
from torch.utils.tensorboard import SummaryWriter

with SummaryWriter(f"runs/{sys.argv[1]}") as writer:
    for step in range(50):
        writer.add_scalar("loss", 1 / (step + 1), step)
        if step == 3:
            writer.flush()
            pause()
