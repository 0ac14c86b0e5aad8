"""Counts what a disk writes, for all processes of the machine."""

import os
from pathlib import Path


def written(folder):
    """Flushes all files, and returns the bytes that a folder's disk has written since the boot."""
    os.sync()
    device = folder.stat().st_dev
    counts = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counts.read_text().split()[6]) * 512 if counts.exists() else float("nan")
