"""Five nodes at work: their users, their jobs, and the load that the fake driver reports."""

import contextlib
import json
import math
import random
import shutil
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from web_mesh import WebMesh

# Name: user, number of GPUs, model, GiB and most watts of each.
NODES = {
    "atlas": ("ada", 8, "NVIDIA H100 80GB HBM3", 80, 700),
    "birch": ("ben", 8, "NVIDIA A100-SXM4-80GB", 80, 400),
    "cedar": ("chen", 8, "NVIDIA L40S", 48, 350),
    "delta": ("dara", 4, "NVIDIA RTX A6000", 48, 300),
    "ember": ("emil", 4, "NVIDIA GeForce RTX 4090", 24, 450),
}

# Seconds from the first job to the pictures.
LENGTH = 170

FOREVER = 3600

# When it is submitted, its name, user and options, its seconds, and how it loads its GPUs: percent,
# how far that dips, and the share of the memory.
JOBS = [
    (0, "llama-sft", "ada", "-G 4 --node atlas -t 6h", FOREVER, (97, 25, 0.91)),
    (0, "tokenize", "ben", "-G 2 --node atlas", 35, (55, 30, 0.2)),
    (0, "vit-large", "ben", "-G 4 --node birch -t 3h", FOREVER, (90, 45, 0.72)),
    (0, "ablation-1", "chen", "-G 2 --node birch", 50, (85, 20, 0.5)),
    (0, "notebook", "emil", "-G 1 --node ember", FOREVER, (0, 0, 0.35)),
    (0, "eval-mmlu", "ada", "-G 3 --node cedar", 60, (70, 40, 0.6)),
    (10, "protein-fold", "dara", "-G 2 --node delta -t 12h", FOREVER, (99, 6, 0.83)),
    (20, "whisper", "emil", "-G 2 --node cedar -t 2h", FOREVER, (74, 55, 0.44)),
    (25, "render", "dara", "-G 2 --node ember", 70, (95, 10, 0.7)),
    (40, "diffusion-xl", "chen", "-G 4 --node atlas -t 90m", FOREVER, (94, 12, 0.78)),
    (60, "ablation-2", "chen", "-G 2 --node birch -t 45m", FOREVER, (86, 30, 0.52)),
    (70, "rl-agent", "dara", "-G 2 --node birch -t 4h", FOREVER, (52, 42, 0.27)),
    (75, "eval-gsm8k", "ada", "-G 2 --node cedar -t 30m", FOREVER, (78, 35, 0.64)),
    (85, "embed-docs", "ben", "-G 1 --node cedar -t 1h", FOREVER, (64, 20, 0.3)),
    (100, "nerf", "emil", "-G 1 --node ember -t 1h", FOREVER, (92, 18, 0.8)),
    (105, "mixtral-lora", "ben", "-G a100:4 -t 8h", FOREVER, (0, 0, 0)),
    (110, "ablation-3", "chen", "-G a100:2 -t 45m", FOREVER, (0, 0, 0)),
    (115, "pretrain-1b", "dara", "-G h100:8 -t 24h", FOREVER, (0, 0, 0)),
    (118, "lr-sweep", "emil", "-G 1 --begin +2h -t 1h", FOREVER, (0, 0, 0)),
    (120, "llama-eval", "ada", "-G 2 --after llama-sft", FOREVER, (0, 0, 0)),
]


def reading(node: str, index: int, job: str | None) -> dict[str, Any]:
    """A GPU of the fake driver's scenario, as it is now under this job."""
    _, _, model, gib, watts = NODES[node]
    level, dip, memory = next((it[5] for it in JOBS if it[1] == job), (0, 0, 0))
    wave = max(0, math.sin(time.time() / (3 + len(job or "") % 4) + index / 3)) ** 3
    load = max(0, level - dip * wave - random.uniform(0, 4))
    return {
        "uuid": f"GPU-{list(NODES).index(node):04x}{index:04x}-0000-4000-8000-000000000000",
        "name": model,
        "memory_mib": gib << 10,
        "used_mib": 4 + int(memory * (gib << 10)),
        "utilization": int(load),
        "milliwatts": int(watts * (90 + 8.6 * load)),
        "temperature": int(31 + index * 7 % 5 + 0.34 * level + 0.08 * load),
    }


def play(lab: WebMesh, node: str, jobs: dict[tuple[str, int], str]) -> None:
    gpus = [reading(node, index, jobs.get((node, index))) for index in range(NODES[node][1])]
    new = lab.root / f"{node}-driver" / "nvml.new"
    new.write_text(json.dumps({"gpus": gpus}))
    # The daemon may be reading the old file.
    new.rename(new.with_suffix(".json"))


def drive(lab: WebMesh, stop: threading.Event) -> None:
    """Gives each GPU the load of the job that has it."""
    while not stop.wait(1.5):
        gpus = lab.json("atlas", "gpus")
        jobs = {(gpu["node_name"], gpu["index"]): gpu["job_name"] for gpu in gpus}
        for node in NODES:
            play(lab, node, jobs)


def start_node(lab: WebMesh, node: str) -> None:
    # A node checks CUDA as a task would, and tasks cannot read the state directory.
    folder = lab.root / f"{node}-driver"
    folder.mkdir()
    (lab.root / node).mkdir(mode=0o700)
    library = shutil.copy(lab.program.parent / "deps/libfake_nvml.so", folder / "nvml.so")
    for name in ("libcuda.so.1", "libnccl.so.2"):
        (folder / name).symlink_to(library)
    (lab.root / node / "config.toml").write_text(f'nvml_library = "{library}"\n')
    play(lab, node, {})
    lab.join(node, NODES[node][0])


def run_sweep(lab: WebMesh) -> None:
    """Runs the README's sweep to its end."""
    project = lab.root / "sweep"
    shutil.copytree("examples/sweep", project)
    words = "submit -J spirals --each lr=0.01,0.03,0.1,0.3,1,10 python3 train.py --lr {lr}"
    lab.on("atlas", *words.split(), folder=project).output()
    lab.on("atlas", "wait", "spirals").output()


@contextlib.contextmanager
def open_scene() -> Iterator[WebMesh]:
    """Yields the mesh when all jobs have run for a while."""
    with WebMesh.temporary() as lab:
        for node in NODES:
            start_node(lab, node)
        run_sweep(lab)
        stop = threading.Event()
        driver = threading.Thread(target=drive, args=(lab, stop))
        driver.start()
        project = lab.root / "project"
        project.mkdir()
        shutil.copy(Path(__file__).with_name("train.py"), project)
        try:
            start = time.monotonic()
            for at, name, user, options, seconds, _ in JOBS:
                time.sleep(max(0, start + at - time.monotonic()))
                home = next(node for node, about in NODES.items() if about[0] == user)
                submit = [lab.program, "--dir", lab.root / home, "submit", "-J", name]
                command = [*options.split(), "--", "python3", "train.py", f"--seconds={seconds}"]
                lab.start([*submit, *command], project).output()
            time.sleep(max(0, start + LENGTH - time.monotonic()))
            yield lab
        finally:
            stop.set()
            driver.join()
