"""Keeps a Python process of a gpuvine job on the job's GPUs and on its port.

Scripts and launchers that were written for one machine name GPUs by their numbers
there. Such a number means no GPU in a job, or the GPU of another job.

This module is imported when Python starts, in versions from 3.7 on.
"""

from __future__ import annotations

import os
import sys

VISIBLE = "CUDA_VISIBLE_DEVICES"

# Programs use larger numbers to hide all GPUs.
DEVICES_MAX = 64

# vLLM understands the UUID of a MIG slice from this version on.
VLLM_WITH_UUIDS = 24


def own_devices() -> list[str]:
    """The values of the job's GPUs for CUDA. Empty without GPUs of NVIDIA."""
    listed = os.environ.get("GPUVINE_VISIBLE_DEVICES")
    if listed:
        return listed.split(",")
    if os.environ.get("GPUVINE_GPU_MAKER") != "nvidia":
        return []
    # A container has only the GPUs of its job.
    return [str(index) for index in range(int(os.environ.get("GPUVINE_GPU_COUNT", "0")))]


def translate(value: str, own: list[str]) -> str:
    """Replaces a list of numbers that has a foreign GPU with as many GPUs of the job."""
    named = [part.strip() for part in value.rstrip(",").split(",")]
    if not all(part.isdecimal() and int(part) < DEVICES_MAX for part in named):
        return value
    if all(part in own for part in named):
        return value
    if len(named) >= len(own):
        return ",".join(own)

    free, chosen = list(own), []
    for part in named:
        preferred = stand_in(int(part) % len(own), own)
        chosen.append(preferred if preferred in free else free[0])
        free.remove(chosen[-1])
    return ",".join(chosen)


def stand_in(number: int, own: list[str]) -> str:
    """The GPU for one of the numbers from 0. Different numbers get different GPUs."""
    numbers = [str(index) for index in range(len(own))]
    foreign = [index for index in numbers if index not in own]
    unnumbered = [device for device in own if device not in numbers]
    return str(number) if str(number) in own else unnumbered[foreign.index(str(number))]


def has_old_vllm() -> bool:
    import glob

    patterns = [os.path.join(glob.escape(folder), "vllm-0.*-info") for folder in sys.path]
    names = [os.path.basename(path) for pattern in patterns for path in glob.glob(pattern)]
    minors = [name.split(".")[1] for name in names]
    return any(minor.isdecimal() and int(minor) < VLLM_WITH_UUIDS for minor in minors)


def keep_on_devices(own: list[str]) -> None:
    """Corrects the variable that this process has got, and each value that it sets."""

    class Environment(type(os.environ)):  # type: ignore[misc]
        def __setitem__(self, name: str, value: str) -> None:
            is_choice = name == VISIBLE and isinstance(value, str)
            super().__setitem__(name, translate(value, own) if is_choice else value)

    os.environ.__class__ = Environment
    given = os.environ.get(VISIBLE)
    if given is None:
        # DeepSpeed's launcher removes the variable.
        given = os.environ.get("GPUVINE_VISIBLE_DEVICES")
    elif given.startswith("MIG-") and has_old_vllm():
        given = ",".join(own)
    if given is not None:
        os.environ[VISIBLE] = given


def give_port_to_deepspeed() -> None:
    """Its launcher reads no variable, and takes port 29500 in every job."""
    arguments = getattr(sys, "argv", [])
    port = os.environ.get("PET_MASTER_PORT")
    if port and arguments and os.path.basename(arguments[0]) in ("deepspeed", "ds"):
        # An option of the user comes later, and wins.
        arguments.insert(1, f"--master_port={port}")


if own_devices():
    keep_on_devices(own_devices())
give_port_to_deepspeed()
