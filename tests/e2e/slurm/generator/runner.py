"""Runs scripts on idle clusters, and caches the raw results."""

import hashlib
import json
import os
import shlex
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from queue import LifoQueue
from typing import Any

import cluster

from . import site
from .facts import Observation, observe
from .script import Script

WAYS = ["in-place", "copy", "run"]
CACHE = Path("/var/cache/gpuvine-slurm/answers")
TRIAL = Path(__file__).with_name("trial.sh").read_text()


def case(script: Script, way: str) -> str:
    command = "sbatch"
    if way == "run":
        command = "gpuvine submit" if script.detaches else "gpuvine run"
        command += "" if "chdir" in script.options() else " --out ."
    call = " ".join([f"trial {way} {script.waits} {command} job.sh", *script.texts("arguments")])
    return f"{TRIAL}\nprintf %s {shlex.quote(script.text)} >job.sh\n{call}"


class Clusters:
    """Clusters of one side. Each starts when it is first needed."""

    def __init__(self, stack: ExitStack, side: str, count: int, cached: bool) -> None:
        self.cached = cached
        self.idle: LifoQueue[Callable[..., Any]] = LifoQueue()
        for _ in range(count):
            self.idle.put(stack.enter_context(cluster.started(side, generated=True)))
        self.version = hashlib.sha256(
            Path(site.__file__).read_bytes() + cluster.SLURM_CONF.encode()
        )
        if side == "gpuvine" and cached:
            self.version.update(Path(os.environ["GPUVINE_BIN"]).read_bytes())

    def observe(self, script: Script, way: str, again: bool = False) -> Observation:
        text, key, name = case(script, way), self.version.copy(), uuid.uuid4().hex
        key.update(text.encode())
        file = CACHE / key.hexdigest()
        if self.cached and file.exists() and not again:
            return observe(script, way, json.loads(file.read_text()))
        run = self.idle.get()
        try:
            result = run(name, text, 60, "laptop" if way in ("copy", "run") else "n0")
        finally:
            self.idle.put(run)
        observation = observe(script, way, result)
        if self.cached:
            CACHE.mkdir(parents=True, exist_ok=True)
            (CACHE / name).write_text(json.dumps(result))
            (CACHE / name).replace(file)
        return observation
