#!/usr/bin/env python3
"""Times sweeps with and without `--share`, on a real daemon with two GPUs of the imitated driver.

Example: testnet/bench/sharing/bench.py target/release/gpuvine target/debug/libfake_nvml.so
"""

import argparse
import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

RUNS = 48
GPU_MIB = 24 << 10
LIGHT = "2G+6s"
# The utilization that each run causes, and the steps of `run.py` for the runs in turn.
SWEEPS = {
    "light": (10, [LIGHT]),
    "heavy memory": (10, ["14G+6s"]),
    "heavy load": (95, [LIGHT]),
    "very different sizes": (10, [LIGHT, "0.5G+6s", LIGHT, "9G+6s", LIGHT, "22G+6s", "4G+6s"]),
    "one grows late": (10, [LIGHT] * 9 + ["2G+5.5s+19G+0.5s"] + [LIGHT] * 38),
    "all grow late": (10, ["2G+5.5s+12G+0.5s"]),
}


class Node:
    """A daemon with a project."""

    def __init__(self, program: Path, folder: Path) -> None:
        self.program, self.folder = program, folder

    def start(self, *words: str) -> subprocess.Popen[str]:
        variables = {"HOME": str(self.folder), "PATH": "/usr/local/bin:/usr/bin:/bin"}
        with (self.folder / "errors").open("a") as errors:
            return subprocess.Popen(
                [str(self.program), *words],
                env=variables | {"GPUVINE_DIR": str(self.folder / "state")},
                cwd=self.folder / "project",
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
            )

    def call(self, *words: str) -> str:
        command = self.start(*words)
        printed, _ = command.communicate()
        if command.returncode != 0:
            raise SystemExit(f"{words} has failed: {printed}{(self.folder / 'errors').read_text()}")
        return printed


@contextmanager
def started(program: Path, library: Path) -> Iterator[Node]:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        folder = Path(name)
        for part in ("driver/allocations", "project", "state"):
            (folder / part).mkdir(parents=True)
        folder.chmod(0o755)
        (folder / "driver/allocations").chmod(0o1777)
        shutil.copy(library, folder / "driver/nvml.so")
        (folder / "driver/libcuda.so.1").symlink_to("nvml.so")
        uuids = [f"GPU-0000000{index}-0000-4000-8000-000000000000" for index in range(2)]
        gpus = [{"uuid": uuid, "memory_mib": GPU_MIB} for uuid in uuids]
        (folder / "driver/nvml.json").write_text(json.dumps({"gpus": gpus}))
        (folder / "state/config.toml").write_text(f'nvml_library = "{folder}/driver/nvml.so"\n')
        shutil.copy(Path(__file__).with_name("run.py"), folder / "project")
        node = Node(program, folder)
        node.call("init")
        daemon = node.start("up", "--no-mdns", "--listen", "/ip4/127.0.0.1/udp/0/quic-v1")
        try:
            while daemon.poll() is None and node.start("gpus").wait() != 0:
                time.sleep(0.2)
            yield node
        finally:
            daemon.terminate()
            daemon.wait()


def sweep(program: Path, library: Path, name: str, options: list[str]) -> tuple[float, str]:
    """The seconds that a sweep takes, and how it has ended."""
    load, steps = SWEEPS[name]
    with started(program, library) as node:
        lines = [steps[index % len(steps)] for index in range(RUNS)]
        (node.folder / "project/steps").write_text("\n".join(lines) + "\n")
        own = '$(sed -n "$((SLURM_ARRAY_TASK_ID + 1))p" steps)'
        command = ["sh", "-c", f"python3 run.py {node.folder}/driver/nvml.so {own}"]
        options = [*options, "-G1", f"--array=0-{RUNS - 1}", f"--env=FAKE_CUDA_LOAD={load}"]
        start = time.monotonic()
        job = node.call("submit", "-q", *options, "--", *command).strip()
        ended = node.call("wait", job)
        return time.monotonic() - start, ended.strip().removeprefix(job)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("gpuvine", type=Path)
    parser.add_argument("library", type=Path, help="the imitated driver")
    args = parser.parse_args()
    program, library = args.gpuvine.resolve(), args.library.resolve()
    print("sweep", "without --share", "with it", "ratio", "its end", sep=" | ")
    # The runs only sleep, so all sweeps can run at once.
    with ThreadPoolExecutor(2 * len(SWEEPS)) as pool:
        both = {
            name: [pool.submit(sweep, program, library, name, it) for it in ([], ["--share"])]
            for name in SWEEPS
        }
        for name, (plain, shared) in both.items():
            (before, _), (after, end) = plain.result(), shared.result()
            times = f"{before:.0f} s", f"{after:.0f} s", f"{after / before:.2f}"
            print(name, *times, end, sep=" | ", flush=True)


if __name__ == "__main__":
    main()
