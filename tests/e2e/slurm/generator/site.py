"""What a cluster needs for generated scripts. Runs within its namespaces, before its daemons."""

import subprocess
from pathlib import Path

# Each process leaves a record outside of the job's folder, wherever its output goes.
PROBE = """\
read -r id </proc/sys/kernel/random/uuid
read -r host </proc/sys/kernel/hostname
label=$1 arguments=
shift
for word; do arguments="$arguments<$word>"; done
[ $label != batch ] || echo "${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID}" >/srv/probes/job
echo "said: out of $label $SLURM_ARRAY_TASK_ID/$SLURM_PROCID"
echo "said: err of $label $SLURM_ARRAY_TASK_ID/$SLURM_PROCID" >&2
exec /usr/bin/env label=$label host=$host folder="$PWD" arguments="$arguments" >/srv/probes/$id
"""
FAILED = 'printf "failed=$1\\ncode=$2\\n" >/srv/probes/$1-$SLURM_ARRAY_TASK_ID; exit $2'
LEFTOVER = 'echo "error: a leftover program of Slurm was started" >&2; exit 1'

# gpuvine has no setting for the number of CPUs.
EIGHT_CPUS = """\
#include <string.h>
int sched_getaffinity(int pid, size_t size, unsigned char *mask) {
    memset(mask, 0, size);
    mask[0] = 0xff;
    return 0;
}
"""
DAEMON_ENV = ["LD_PRELOAD=/srv/cpus.so", "TOKIO_WORKER_THREADS=2"]


def program(path: str, text: str) -> None:
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(f"#!/bin/sh\n{text}\n")
    Path(path).chmod(0o755)


def install_probes() -> None:
    Path("/srv/probes").mkdir()
    Path("/srv/probes").chmod(0o777)
    program("/srv/bin/probe", PROBE)
    # A job with a copy has the default PATH.
    program("/usr/local/bin/probe", PROBE)
    program("/srv/bin/failed", FAILED)


def imitate_former_slurm_nodes(commands: list[str]) -> None:
    """The CPUs and memory of Slurm's nodes, and its programs without a controller."""
    compiler = ["cc", "-shared", "-fPIC", "-o", "/srv/cpus.so", "-x", "c", "-"]
    subprocess.run(compiler, input=EIGHT_CPUS, text=True, check=True)
    subprocess.run(["mount", "-t", "tmpfs", "-omode=755", "tmpfs", "/sys/fs/cgroup"], check=True)
    Path("/sys/fs/cgroup/memory.max").write_text(str(16000 << 20))
    for name in commands:
        program(f"/srv/leftover/{name}", LEFTOVER)
    layers = "lowerdir=/srv/leftover:/usr/bin"
    subprocess.run(["mount", "-t", "overlay", "-o", layers, "overlay", "/usr/bin"], check=True)
