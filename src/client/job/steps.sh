# Starts a command that may use `srun` ($1), `scontrol` ($2) and `mpirun`. On several nodes, it runs
# on the first one, and the others run nodes.py ($3). It finds these programs also if the node has
# Slurm: that would look for a job with this number.
b=$TMPDIR/bin && mkdir -p "$b" && printf %s "$1" >"$b/srun" && printf %s "$2" >"$b/scontrol" &&
    printf %s "$3" >"$b/nodes.py" && chmod 700 "$b/srun" "$b/scontrol" && shift 3 || exit
h=$(command -v hostname)
export PATH="$b:$PATH"
# Debian has no `python` but `python3`.
command -v python >/dev/null || ! p=$(command -v python3) || ln -sf "$p" "$b/python"
# The job has CPUs for all processes that `srun` starts, and a script is told how many each gets.
m=${SLURM_NNODES:-1} n=${SLURM_NTASKS_PER_NODE:-1} c=${SLURM_CPUS_PER_TASK:-0}
t=${GPUVINE_NTASKS:-$((n * m))} each="$n(x$m)"
[ "$n" = 1 ] || export SLURM_NTASKS="$t" SLURM_NPROCS="$t" SLURM_TASKS_PER_NODE="${each%(x1)}"
[ "$c" -lt "$n" ] || export SLURM_CPUS_PER_TASK=$((c / n))
[ "$c" -lt "$n" ] || [ "$OMP_NUM_THREADS" != "$c" ] || export OMP_NUM_THREADS=$((c / n))
[ "$m" = 1 ] && exec "$@"

# With pyenv, `python3` is a script that changes what srun would hand over to the other nodes.
if ! p=$(python3 -Ic 'import sys; print(sys.executable)' 2>/dev/null); then
    echo "$GPUVINE_NODE has no python3: srun and mpirun on several nodes need it" >&2
    exit 127
fi
# Scripts ask for the address of the first node with `hostname -i`. On Debian, that is 127.0.1.1.
printf '#!/bin/sh\ncase $1 in -i | -I | --ip-address | --all-ip-addresses)
exec scontrol show hostnames "$GPUVINE_NODE" ;; esac; exec "%s" "$@"' "$h" >"$b/hostname" &&
    printf '#!/bin/sh\nexec "%s" -I "%s/nodes.py" "$@"' "$p" "$b" >"$b/nodes" &&
    printf '#!/bin/sh\nexec "%s/nodes" ssh "$@"' "$b" >"$b/remote" &&
    chmod 700 "$b/hostname" "$b/nodes" "$b/remote" || exit
[ "$NODE_RANK" = 0 ] || exec "$b/nodes" other
# `mpirun` uses these: of Open MPI 4, of Open MPI 5, and of MPICH.
sed "s/=.*/=${SLURM_NTASKS_PER_NODE:-&}/; s/==/=/" "$GPUVINE_HOSTFILE" >"$b/hosts"
sed 's/ slots=/:/' "$b/hosts" >"$b/hosts.mpich"
export OMPI_MCA_plm=rsh OMPI_MCA_plm_rsh_agent="$b/remote" OMPI_MCA_plm_rsh_no_tree_spawn=1
export PRTE_MCA_plm=ssh PRTE_MCA_plm_ssh_agent="$b/remote" PRTE_MCA_plm_ssh_no_tree_spawn=1
# Otherwise the others look for this agent, too, at a path that only this node has.
export OMPI_MCA_plm_rsh_pass_environ_mca_params=0 PRTE_MCA_plm_ssh_pass_environ_mca_params=0
export OMPI_MCA_orte_default_hostfile="$b/hosts" PRTE_MCA_prte_default_hostfile="$b/hosts"
export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 SRUN_NODES="$m"
export HYDRA_LAUNCHER=rsh HYDRA_LAUNCHER_EXEC="$b/remote" HYDRA_HOST_FILE="$b/hosts.mpich"
# Open MPI warns about accounts that cannot log in.
case $SHELL in *sh) ;; *) export SHELL=/bin/sh ;; esac
# Nodes that are all on this machine would share names in /dev/shm.
! grep -q '^127\.0\.0\.2 ' "$b/hosts" || export OMPI_MCA_btl=^vader
"$b/nodes" first $$ || exit
# `srun` sets them for each step.
unset GPUVINE_JOB_KEY MASTER_PORT PET_NNODES PET_NODE_RANK PET_MASTER_ADDR PET_MASTER_PORT
# `mpirun` needs a working directory that has the same path on all nodes.
t=$(cd "$TMPDIR" && pwd -P) s=$(cd "$RAY_TMPDIR/" && pwd -P) w=$(pwd -P)
if [ "$s" = "$t" ]; then
    case $w/ in "$t"/*) cd "$RAY_TMPDIR${w#"$t"}" || exit ;; esac
    d=${SLURM_SUBMIT_DIR#"$t"}
    [ "$d" = "$SLURM_SUBMIT_DIR" ] || export SLURM_SUBMIT_DIR="$RAY_TMPDIR$d"
fi
exec "$@"
