"""Measures the way of a result to the next step, an array, `cancel`, edits, and an idle node."""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil
from line.disk import written
from mesh import LAPTOP, Mesh

ROUNDS = 3
ELEMENTS = 3000
CANCELLED = 2000
WRITE = "mkdir -p work; head -c 1000000000 /dev/urandom >work/big; sync work/big; date +%s.%N"
MANY_FILES = "for d in $(seq 1000); do mkdir $d; (cd $d; seq 1000 | xargs touch); done"
# Prints how long ago the time in each new version of a file was taken.
READ_EDITS = """
import time
for number in range(22):
    while (words := open("edited").read().split())[:1] != [str(number)]:
        time.sleep(0.002)
    print(f"edit {number}:", time.time() - float(words[1]), flush=True)
time.sleep(1000)
"""


def timed(work):
    began = time.monotonic()
    work()
    return time.monotonic() - began


def measured(mesh, work):
    """The seconds that the work takes, and the bytes that it writes to the disk."""
    before = written(mesh.root)
    return timed(work), written(mesh.root) - before


def gpuvine(mesh, folder, *arguments):
    return mesh.gpuvine(*arguments, folder=folder).output().strip()


def step(mesh):
    """From the end of a step that has written 1 GB to the start of the next; `cp` of that file.
    The written bytes are those of both steps and of the download, with the result itself."""
    folder = Path(tempfile.mkdtemp(dir=mesh.root))
    (folder / "write.sh").write_text(WRITE)
    first = gpuvine(mesh, folder, "submit", "--hold", "--out", "work", "sh", "write.sh")
    read = "date +%s.%N; test $(wc -c <work/big) = 1000000000"
    second = gpuvine(mesh, folder, "submit", "--after", first, "sh", "-c", read)
    before = written(mesh.root)
    gpuvine(mesh, folder, "release", first)
    gpuvine(mesh, folder, "wait", first, second)
    size = written(mesh.root) - before
    ended, began = (float(gpuvine(mesh, "/", "logs", "--stdout", it)) for it in (first, second))
    copied = timed(mesh.start(["cp", "work/big", "copy"], folder).output)
    shutil.rmtree(folder)
    return began - ended, size, copied


def array(mesh):
    """An array of `true` with the files of this repository; as many bare processes, 8 at once."""
    folder = Path(__file__).parents[2]
    submit = ["submit", f"--array=1-{ELEMENTS}", "true"]
    own = measured(
        mesh, lambda: gpuvine(mesh, folder, "wait", "-q", gpuvine(mesh, folder, *submit))
    )
    bare = f"seq {ELEMENTS} | xargs -P8 -n1 true"
    return *own, timed(lambda: subprocess.run(bare, shell=True, check=True))


def cancel(mesh):
    """`cancel` of held jobs by their ids; `jobs`, which only lists them."""
    submit = mesh.command("laptop", "submit", "-q", "--hold", "--no-upload")
    each = ["sh", "-c", f'seq {CANCELLED} | xargs -P8 -n1 "$@" -- true', "sh", *submit]
    ids = mesh.start(each).output().split()
    listed = timed(lambda: gpuvine(mesh, "/", "jobs"))
    return *measured(mesh, lambda: gpuvine(mesh, "/", "cancel", *ids)), listed


def idle(mesh):
    """A server that keeps a million files of an ended task, over two minutes."""
    gpuvine(mesh, "/", "run", "-q", "--no-upload", "sh", "-c", MANY_FILES)
    time.sleep(30)
    daemon = mesh.daemon("alpha")
    print(
        f"idle: {daemon.cpu_percent(120)} % of a core, {daemon.memory_info().rss / 2**20:.1f} MiB"
    )


def edits(mesh):
    """From the saving of one of 5,000 files until a job reads it; `rsync -a` between two folders.
    Then the processor time of watching, over a minute."""
    folder, copy = (Path(tempfile.mkdtemp(dir=mesh.root)) for _ in range(2))
    for number in range(5000):
        (folder / str(number // 20)).mkdir(exist_ok=True)
        (folder / str(number // 20) / f"{number}.py").write_text(f"x = {number}\n" * 400)
    (folder / "edited").touch()
    job = mesh.gpuvine("run", "--sync", "--", "python3", "-c", READ_EDITS, folder=folder)
    rsync, baseline = ["rsync", "-a", f"{folder}/", copy], []
    for number in range(22):
        (folder / "edited").write_text(f"{number} {time.time()}")
        job.until_printed(f"edit {number}:")
        baseline.append(timed(lambda: subprocess.run(rsync, check=True)))
    # The first two edits have waited for the start of the job and of the watcher.
    own = [float(line.split()[2]) for line in job.stdout.splitlines()[2:]]
    medians = statistics.median(own), statistics.median(baseline[2:])
    print(f"edits: {medians[0]:.3f} s, at most {max(own):.3f} s; baseline {medians[1]:.3f} s")
    processes = {name: mesh.daemon(name) for name in ("laptop", "alpha")}
    processes["command"] = psutil.Process(job.popen.pid)
    for process in processes.values():
        process.cpu_percent()
    time.sleep(60)
    print("watching, % of a core:", {name: it.cpu_percent() for name, it in processes.items()})


def main(names):
    with Mesh.temporary(os.environ.get("TMPDIR", "/var/tmp"), prints_logs=False) as mesh:
        mesh.add("alpha", "--gpus", "sim:8xA100-80G")
        mesh.add("laptop", *LAPTOP)
        if "idle" in names:
            idle(mesh)
        if "edits" in names:
            edits(mesh)
        for work in [it for it in (array, step, cancel) if it.__name__ in names]:
            own, sizes, baseline = zip(*(work(mesh) for _ in range(ROUNDS)))
            rounds = ", ".join(f"{it:.2f}" for it in own)
            print(f"{work.__name__}: {rounds} s; baseline {statistics.median(baseline):.2f} s")
            print(f"  written in each round: {statistics.mean(sizes) / 2**20:.1f} MiB")


main(sys.argv[1:] or ["array", "step", "cancel"])
