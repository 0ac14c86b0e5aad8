"""The options of a job, and how they are written for `gpuvine submit`."""

from __future__ import annotations

import math
import os
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, TypedDict, Union

Path = Union[str, "os.PathLike[str]"]


class Options(TypedDict, total=False):
    """The long options of `gpuvine run`, with `_` for `-`: see docs/reference/commands.md."""

    after: str | Sequence[str]
    auto: bool
    begin: str
    cpus: int
    data: Path | Sequence[Path]
    deps: Path
    env: Mapping[str, str]
    exclude: str | Sequence[str]
    exclusive: bool
    fresh: bool
    gpu_cap: str
    gpu_mem: str
    gpu_model: str
    gpus: int | str
    grace: str | int | timedelta
    hold: bool
    image: str
    keep_going: bool
    mem: str
    name: str
    no_auto: bool
    no_retry_on: int
    no_temporary: bool
    no_upload: bool
    node: str
    nodes: int
    notify: str
    notify_on: str
    ntasks_per_node: int | str
    out: Path | Sequence[Path]
    out_shared: Path | Sequence[Path]
    pass_key: bool
    preemptible: bool
    priority: int
    project: Path
    refresh: bool
    restart_on: str
    retries: int
    service: str | Sequence[str]
    share: bool
    entrypoint: str
    shm_size: str
    signal: str
    time: str | int | timedelta
    upload_max: str
    where: str


def flags(options: Mapping[str, Any]) -> list[str]:
    """Only the names are checked here. The program checks the values."""
    words = []
    for name, value in options.items():
        if name not in Options.__annotations__:
            raise TypeError(f"unknown option {name!r}: see help(gpuvine.Options)")
        flag = "--" + name.replace("_", "-")
        if isinstance(value, timedelta):
            value = f"{math.ceil(value.total_seconds())}s"
        elif isinstance(value, Mapping):
            value = [f"{variable}={text}" for variable, text in value.items()]
        if value is True:
            words.append(flag)
        elif value is not False:
            words += [f"{flag}={item}" for item in as_list(value)]
    return words


def as_list(value: Any) -> list[Any]:
    """The values of an option that can be repeated."""
    if value is None:
        return []
    return list(value) if isinstance(value, Sequence) and not isinstance(value, str) else [value]
