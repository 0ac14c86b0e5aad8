"""Times the same commands on Slurm and on gpuvine, which take turns."""

import statistics
import sys
from contextlib import ExitStack

import cluster

ROUNDS = 5
JOBS = 10_000
CALLS = 1_000

# `each COUNT COMMAND...` prints the microseconds that one call takes.
EACH = """each() {
    local start=${EPOCHREALTIME/./}
    for ((turn = 0; turn < $1; turn++)); do "${@:2}" >/dev/null || exit; done
    echo $(((${EPOCHREALTIME/./} - start) / $1))
}
"""
# In the work `sbatch`, only the jobs of gpuvine run while the time is taken: those of Slurm begin
# later. In these three, both do the same.
BURST = """mkfifo ended
exec 3<>ended
burst() {
    for job in $(seq 20); do sbatch -o /dev/null --wrap 'echo >ended' || exit; done
    head -n 20 <&3
}
each 1 burst
"""
ALONE = """for call in $(seq 5); do
    each 1 sbatch -o /dev/null --wrap true
    eventually prints "" squeue -h
done
"""
FULL = """running -w n0 --gres=gpu:4
running -w n1 --gres=gpu:4
each 20 sbatch --gres=gpu:1 --wrap true
"""
STEP = """script <<END
$(declare -f each)
each 20 srun true
END
sbatch -W -N {nodes} -o time -e errors job.sh >/dev/null && cat time
"""
# One machine keeps at most 8,000 jobs of a user, so both submit. The last job of the other one is
# listed a moment later.
SQUEUE = f"""for ((count = 0; count < {JOBS}; count++)); do
    GPUVINE_DIR=~/n$((count % 2)) sbatch --hold --wrap true >/dev/null || exit
done
are_listed() {{ [ "$(squeue -h | wc -l)" = {JOBS} ]; }}
eventually are_listed
for round in $(seq {ROUNDS}); do each 1 squeue; done
"""
MAP = """with_programs
export PYTHONPATH=/var/cache/gpuvine-slurm/client
each 1 python3 -c '{}
assert results == list(range({calls}))'
"""
WITH_SUBMITIT = f"""import submitit
jobs = submitit.AutoExecutor(folder="logs").map_array(abs, range({CALLS}))
results = [job.result() for job in jobs]"""
WITH_EXECUTOR = f"""import gpuvine
with gpuvine.Executor(gpus=0, cpus=1) as ex:
    results = list(ex.map(abs, range({CALLS})))"""

# For each: its rounds, and the scripts for Slurm and for gpuvine. The long queue comes last.
WORK = {
    "sbatch": (ROUNDS, ["each 20 sbatch -o /dev/null --wrap true"] * 2),
    "sbatch-until-run": (ROUNDS, [BURST] * 2),
    "sbatch-alone": (ROUNDS, [ALONE] * 2),
    "sbatch-full": (ROUNDS, [FULL] * 2),
    "sbatch-held": (ROUNDS, ["each 20 sbatch --hold --wrap true"] * 2),
    "step-on-one-node": (ROUNDS, [STEP.format(nodes=1)] * 2),
    "step-on-two-nodes": (ROUNDS, [STEP.format(nodes=2)] * 2),
    "map": (1, [MAP.format(it, calls=CALLS) for it in (WITH_SUBMITIT, WITH_EXECUTOR)]),
    "squeue": (1, [SQUEUE] * 2),
}


def main(names):
    with ExitStack() as stack:
        sides = [stack.enter_context(cluster.started(side)) for side in ("slurm", "gpuvine")]
        print(f"{'median, ms':20}{'Slurm':>12}{'gpuvine':>12}{'ratio':>8}", flush=True)
        for name in names or WORK:
            rounds, scripts = WORK[name]
            times = [[], []]
            for number in range(rounds):
                for run, script, own in zip(sides, scripts, times):
                    result = run(f"{name}-{number}", EACH + script, 1800)
                    if result["exit"]:
                        sys.exit(f"{name} has failed: {result['exit']}\n{result['stderr']}")
                    own.extend(int(line) / 1000 for line in result["stdout"].split())
            slurm, gpuvine = map(statistics.median, times)
            print(f"{name:20}{slurm:12.1f}{gpuvine:12.1f}{gpuvine / slurm:8.2f}", flush=True)


main(sys.argv[1:])
