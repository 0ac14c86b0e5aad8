#!/bin/sh
# `srun` for scripts that were written for Slurm: runs a command, or several copies of it at the
# same time. In a script on several nodes, it also starts itself on the others, with `--place`.
# `gpuvine run --ntasks-per-node` uses it on each node of a job.
tasks='' copies='' nodes='' names='' gpus='' all_gpus='' each='' overlap='' end_all=1
place='' lead='' others='' of_gpus=''
refuse() {
    echo "srun: $*" >&2
    exit 2
}
while [ $# -gt 0 ]; do
    case $1 in
        --) shift && break ;;
        --*=*) name=${1%%=*} value=${1#*=} ;;
        --*) name=$1 value='' ;;
        -?*) value=${1#-?} && name=${1%"$value"} ;;
        *) break ;;
    esac
    shift
    # Options without a value, or with one that may be missing.
    case $name in
        -K | --kill-on-bad-exit) end_all=${value:-1} && continue ;;
        -l | --label) echo "srun: ignored $name" >&2 && continue ;;
        --overlap) overlap=1 && continue ;;
        --exact | --exclusive | --no-kill | --overcommit | --oversubscribe) continue ;;
        --preserve-env | --pty | --quiet | --unbuffered | --verbose | -[EOQXksuv]) continue ;;
    esac
    [ "$value" ] || { value=$1 && shift; } || exit
    case $name in
        --place) place=$value ;;
        -N | --nodes) nodes=${value%%-*} ;;
        -w | --nodelist) names=$value ;;
        -n | --ntasks) tasks=$value ;;
        --ntasks-per-node | --tasks-per-node) copies=$value ;;
        -G | --gpus) all_gpus=${value##*:} ;;
        --gpus-per-node) gpus=${value##*:} ;;
        --gpus-per-task) each=${value##*:} ;;
        --gres)
            case $value in
                none) gpus=0 ;;
                gpu) gpus=1 ;;
                gpu:*) gpus=${value##*:} ;;
                *) refuse "$name $value: a job gets GPUs and nothing else" ;;
            esac
            ;;
        --export)
            case ,$value, in *,ALL,*) ;; *) refuse "$name $value: add ALL, or use \`env -i\`" ;; esac
            set -f && IFS=,
            # As in Slurm, a variable that is set keeps its value.
            for pair in $value; do
                case $pair in *=*) printenv "${pair%%=*}" >/dev/null || export "$pair" ;; esac
            done
            set +f && unset IFS
            ;;
        -D | --chdir) cd "$value" || exit ;;
        -t | --time) refuse "$name $value: use \`timeout\` instead" ;;
        -i | --input) [ "$value" = none ] && exec </dev/null || refuse "$name $value: use \`<\`" ;;
        # Variables, because the other nodes get them, too.
        -o | --output) export SRUN_OUTPUT="$value" ;;
        -e | --error) export SRUN_ERROR="$value" ;;
        --open-mode) export SLURM_OPEN_MODE="$value" ;;
        --jobid) [ "$value" = "$SLURM_JOB_ID" ] || refuse "$name $value: use \`gpuvine exec\`" ;;
        --mpi) [ "$value" = none ] || refuse "$name $value: use \`mpirun\` instead" ;;
        -[AJWcmpq] | --account | --comment | --cpu[-_]bind | --cpu-freq | --cpus-per-*) ;;
        --distribution | --gpu-bind | --gres-flags | --hint | --job-name | --mem | --mem-*) ;;
        --ntasks-per-* | --partition | --qos | --threads-per-core | --wait) ;;
        *) refuse "$name: this option does not work here" ;;
    esac
done
[ $# -gt 0 ] || refuse 'a command is missing'
# As for the first program of a job: Debian has no `python`.
[ "$1" = python ] && ! command -v python >/dev/null && shift && set -- python3 "$@"

# A process that has ended may still have a number.
is_running() {
    state='' && { read -r state <"/proc/$1/stat"; } 2>/dev/null
    case ${state##*) } in '' | Z*) return 1 ;; esac
}

all=0
# A container has only the GPUs of its job, and no list of them.
CUDA_VISIBLE_DEVICES=${CUDA_VISIBLE_DEVICES-$(seq -s , 0 $((SLURM_GPUS_ON_NODE - 1)))} IFS=,
for gpu in $CUDA_VISIBLE_DEVICES; do [ "$gpu" = -1 ] || all=$((all + 1)); done
unset IFS

# Steps that run at the same time get different GPUs. Each adds a file that says which process has
# which GPU of which node. Only one of them can create the next file, and nobody has to clean up.
take_gpus() {
    mkdir -p "$used" || exit
    waits=''
    while :; do
        set -- "$used"/*
        [ -e "$1" ] || shift
        next=$(($# + 1)) now='' IFS=,
        for use in $([ $# = 0 ] || cat "$used/$#"); do
            is_running "${use#*:}" && now="$now,$use"
        done
        unset IFS
        if find_gpus; then
            echo "${now#,}" >"$used/.$$" && ln "$used/.$$" "$used/$next" 2>/dev/null && break
            [ -e "$used/$next" ] || refuse "cannot write to $used"
        else
            [ "$waits" ] || echo "srun: waits for other steps of the job, which use its GPUs" >&2
            waits=1 && sleep 1
        fi
    done
    rm "$used/.$$"
}
# Chooses nodes that have enough GPUs besides those in `now`, and adds these there. Without a number,
# the step gets all GPUs of each node.
find_gpus() {
    places='' left=$nodes
    for node in $among; do
        room=${node#*:} node=${node%:*} mine='' gpu=0 uses=$now
        more=${gpus:-$room} count=$more
        while [ "$left" != 0 ] && [ "$more" != 0 ] && [ "$gpu" -lt "$room" ]; do
            gpu=$((gpu + 1))
            case $now, in *",$node.$gpu:"*) continue ;; esac
            more=$((more - 1)) mine="$mine,$gpu" uses="$uses,$node.$gpu:$$"
        done
        [ "$left" = 0 ] || [ "$more" != 0 ] && continue
        left=$((left - 1)) places="$places $node:$count:${mine#,}" now=$uses
    done
    [ "$left" = 0 ]
}

# How many GPUs the job has on a node.
room() {
    if [ "$SRUN_NODES" ] && [ "$all" != 0 ]; then slots "$1"; else echo "$all"; fi
}
slots() {
    sed -n "$(($1 + 1))s/.*=//p" "$GPUVINE_HOSTFILE"
}
address() {
    sed -n "$(($1 + 1))s/ .*//p" "$GPUVINE_HOSTFILE"
}
# Whether `--nodelist` names a node, or is missing.
is_named() {
    [ "$names" ] && [ "$SRUN_NODES" ] || return 0
    name=$(printf '%s\n' "$SLURM_JOB_NODELIST" | cut -d , -f "$(($1 + 1))")
    case ,$names, in *",$name,"* | *",$(address "$1"),"*) ;; *) return 1 ;; esac
}

used=${SRUN_GPUS:-${TMPDIR:-/tmp}/srun-gpus}
is_first=''
if [ ! "$place" ]; then
    is_first=1
    [ "$tasks$copies$nodes$names" ] || tasks=$GPUVINE_NTASKS
    # Each step takes the next number that is free.
    id=0 ids=${TMPDIR:-/tmp}/.srun-steps.${SLURM_JOB_ID:-0}
    if [ "$0" != srun ] && { [ -d "$ids" ] || mkdir -p "$ids" 2>/dev/null; }; then
        while [ -d "$ids/$id" ] || ! mkdir "$ids/$id" 2>/dev/null; do
            [ -d "$ids/$id" ] || break
            id=$((id + 1))
        done
    fi
    copies=${copies:-${SLURM_NTASKS_PER_NODE:-1}}
    [ "$copies" = gpu ] || [ "$tasks" = gpu ] && of_gpus=1 tasks='' copies=$((all > 0 ? all : 1))
    case $copies$tasks in
        *[!0-9]* | 0) refuse "'${tasks:-$copies}' is not a number of processes" ;;
    esac
    among='' most=0 node=0
    while [ "$node" -lt "${SRUN_NODES:-1}" ]; do
        is_named "$node" && among="$among $node:$(room "$node")" most=$((most + 1))
        node=$((node + 1))
    done
    [ "$most" != 0 ] || refuse "the job has no node $names"
    nodes=${nodes:-$most}
    case $nodes in *[!0-9]* | 0) refuse "'$nodes' is not a number of nodes" ;; esac
    [ "$nodes" -le "$most" ] || refuse "the command needs $nodes nodes, and the job has $most"
    tasks=${tasks:-$((nodes * copies))}
    [ "$tasks" -ge "$nodes" ] || nodes=$tasks
    # The same number on each node, as far as possible.
    copies=$(((tasks + nodes - 1) / nodes))
    [ "$all_gpus" ] && gpus=$(((all_gpus + nodes - 1) / nodes))
    [ "$gpus" ] || each=${each:-$SLURM_GPUS_PER_TASK}
    case $gpus$each in *[!0-9]*) refuse "'$gpus$each' is not a number of GPUs" ;; esac
    [ "$each" ] && gpus=$((copies * each))
    now=''
    find_gpus || refuse "the command needs $gpus GPUs, and the job has $all"
    now=''
    [ "$overlap" ] || [ "${gpus:-$all}" = 0 ] || take_gpus
    # Steps at the same time need different ports, and nobody keeps one free.
    port=$((20000 + (${SLURM_JOB_ID:-0} + $$) % 12000))
    while grep -qis "$(printf ':%04X 0' "$port")" /proc/net/tcp /proc/net/tcp6; do
        port=$((port + 1))
    done
    same="nodes=$nodes;each=$each;end_all=$end_all;step=$$;id=$id"
    same="$same;port=${MASTER_PORT:-$port}"
    index=0 before=0 place="copies=0;gpus=0;step=;id=$id" listed=''
    for found in $places; do
        node=${found%%:*} mine=${found##*:} found=${found#*:}
        count=${found%:*} copies=$((tasks / nodes + (index < tasks % nodes)))
        [ "$of_gpus" ] && copies=$((count > 0 ? count : 1))
        [ "$index" = 0 ] && [ "$SRUN_NODES" ] && same="$same;lead=$node"
        found="$same;index=$index;before=$before;copies=$copies;gpus=$count;mine=$mine"
        if [ "$node" = 0 ]; then place=$found; else others="$others $node:$found"; fi
        index=$((index + 1)) before=$((before + copies))
        listed=$listed,$(printf '%s\n' "$SLURM_JOB_NODELIST" | cut -d , -f "$((node + 1))")
    done
    # JAX and Lightning look for the first node in these.
    [ "$0" = srun ] || export SLURM_STEP_NODELIST="${listed#,}" SLURM_NODELIST="$SLURM_JOB_NODELIST"
    place="$place;tasks=$before"
    # Without such a script, each node of the job starts its part of the same step.
    if [ ! "$SRUN_NODES$SLURM_STEP_ID" ]; then
        index=${SLURM_NODEID:-0} nodes=${SLURM_NNODES:-1} before=0 tasks=0 node=0 there=$copies
        while [ "$node" -lt "$nodes" ]; do
            # The others may have more GPUs.
            [ ! "$of_gpus" ] || [ "$nodes" = 1 ] || there=$(slots "$node")
            [ "$node" -lt "$index" ] && before=$((before + there))
            tasks=$((tasks + there)) node=$((node + 1))
        done
        place="$place;index=$index;nodes=$nodes;before=$before;tasks=$tasks"
    fi
fi
eval "$place"

# Variables of the step, and of one of its processes.
describe() {
    export WORLD_SIZE="$tasks" LOCAL_WORLD_SIZE="$copies"
    export SLURM_NTASKS="$tasks" SLURM_NPROCS="$tasks" SLURM_NTASKS_PER_NODE="$copies"
    export SLURM_TASKS_PER_NODE="$copies(x$nodes)" SLURM_NNODES="$nodes" SLURM_NODEID="$index"
    if [ "${SLURM_CPUS_PER_TASK:-0}" = "$SLURM_CPUS_ON_NODE" ]; then
        # The CPUs of the job are for all copies.
        cpus=$((SLURM_CPUS_ON_NODE / copies)) && [ "$cpus" = 0 ] && cpus=1
        [ "$OMP_NUM_THREADS" = "$SLURM_CPUS_PER_TASK" ] && export OMP_NUM_THREADS="$cpus"
        export SLURM_CPUS_PER_TASK="$cpus"
    fi
    # A process that is alone may belong to others that the script starts.
    [ "$tasks" = 1 ] && return
    [ "$lead" ] && MASTER_ADDR=$(address "$lead")
    export MASTER_ADDR="${MASTER_ADDR:-127.0.0.1}" MASTER_PORT="$port"
    if [ "$lead" ] && [ "$nodes" != 1 ]; then
        # For `torchrun`.
        export NNODES="$nodes" NODE_RANK="$index" PET_NNODES="$nodes" PET_NODE_RANK="$index"
        export PET_MASTER_ADDR="$MASTER_ADDR" PET_MASTER_PORT="$port"
        [ "$gpus" = 0 ] || export PET_NPROC_PER_NODE="$gpus"
    fi
}
number() {
    export LOCAL_RANK="$1" RANK=$((before + $1))
    export SLURM_LOCALID="$1" SLURM_PROCID="$RANK"
    if [ "$each" ]; then
        first=$(($1 * each + 1)) last=$((($1 + 1) * each))
        CUDA_VISIBLE_DEVICES=$(echo "$CUDA_VISIBLE_DEVICES" | cut -d , -f "$first-$last")
        export CUDA_VISIBLE_DEVICES
    fi
}
# Replaces the patterns in the name of a file ($1) for the process with a rank ($2).
file_name() {
    rest=$1 file=''
    while [ "$rest" != "${rest#*%}" ]; do
        file=$file${rest%%\%*} rest=${rest#*%} width=1
        case $rest in [0-9]?*) width=${rest%"${rest#?}"} rest=${rest#?} ;; esac
        letter=${rest%"${rest#?}"} rest=${rest#?} value=''
        case $letter in
            A) value=${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID} ;;
            a) value=${SLURM_ARRAY_TASK_ID:-4294967294} ;;
            j) value=$SLURM_JOB_ID ;;
            n) value=$index ;;
            s) value=$id ;;
            t) value=$2 ;;
            J) file=$file$SLURM_JOB_ID.$id ;;
            N) file=$file$SLURMD_NODENAME ;;
            u) file=$file$SLURM_JOB_USER ;;
            x) file=$file$SLURM_JOB_NAME ;;
            %) file=$file% ;;
            *) file=$file%$letter ;;
        esac
        [ ! "$value" ] || file=$file$(printf "%0${width}d" "$value")
    done
    printf %s "$file$rest"
}
# Processes append to their files, because they may share them. So the files are emptied before:
# those of all nodes by the first `srun`.
empty_files() {
    case $SLURM_OPEN_MODE in a*) return ;; esac
    for pattern in "$SRUN_OUTPUT" "$SRUN_ERROR"; do
        case $pattern in
            '') count=0 ;;
            *%[Nnt]* | *%[0-9][Nnt]*) count=$copies ;;
            *) count=${is_first:-0} ;;
        esac
        while [ "$count" != 0 ]; do
            count=$((count - 1))
            true >"$(file_name "$pattern" $((before + count)))" || exit
        done
    done
}
# Gives the process with this local number its files and the variables of its step.
enter_step() {
    [ ! "$SRUN_OUTPUT" ] || exec >>"$(file_name "$SRUN_OUTPUT" $((before + $1)))"
    [ ! "$SRUN_OUTPUT" ] || exec 2>&1
    [ ! "$SRUN_ERROR" ] || exec 2>>"$(file_name "$SRUN_ERROR" $((before + $1)))"
    unset SRUN_OUTPUT SRUN_ERROR GPUVINE_NTASKS
    export SLURM_STEP_ID="$id" SLURM_STEPID="$id" SLURM_STEP_NUM_NODES="$nodes"
    export SLURM_STEP_NUM_TASKS="$tasks" SLURM_STEP_TASKS_PER_NODE="$SLURM_TASKS_PER_NODE"
    export SLURM_GTIDS="$(seq -s , "$before" $((before + copies - 1)))"
    # `sbatch` and `srun` set this one. Other jobs leave it to Lightning to start its processes.
    [ ! "$SLURM_JOB_UID" ] || export SLURM_NTASKS="$tasks" SLURM_NPROCS="$tasks"
}
empty_files
# What a shell starts in the background ignores Ctrl-C. Older systems cannot change that.
reset='env --default-signal=INT,QUIT'
$reset true 2>/dev/null || reset=''
# The script ignores the signal of `--signal`, which is for the steps.
restore=${reset:+$reset${SRUN_SIGNAL:+,$SRUN_SIGNAL}}
# Each process has a file with its number until it has ended. In the same folder are the exit code of
# the first that fails, and `end` when all were told to end: what starts then ends at once.
# Jobs may remove `$TMPDIR/*`. And with `:` in the place of `true`, a missing folder would end the shell.
folder=${TMPDIR:-/tmp}/.srun.$$
# Sends a signal ($1) to all processes, except those in $2.
send() {
    for number in $(cat "$folder"/process.* 2>/dev/null); do
        case " $2 " in *" $number "*) ;; *) kill -s "$1" "$number" 2>/dev/null ;; esac
    done
}
# Those of these processes that run, and all that they have started.
with_children() {
    for parent; do
        is_running "$parent" && echo "$parent" &&
            with_children $(cat "/proc/$parent"/task/*/children 2>/dev/null)
    done
}
# As in Slurm, they have 30 seconds.
end_others() {
    rest=$(with_children $(cat "$folder"/process.* 2>/dev/null))
    kill -s TERM $rest 2>/dev/null
    left=$((${SRUN_KILL_WAIT:-30} * 10))
    while [ "$rest" ] && [ "$left" != 0 ]; do
        sleep 0.1
        left=$((left - 1)) rest=$(for it in $rest; do is_running "$it" && echo "$it"; done)
    done
    kill -s KILL $(with_children $rest) 2>/dev/null
}
run() {
    # The process gets signals, too. How it ends is the result.
    trap : HUP INT USR1 USR2
    trap 'true >"$folder/end"' TERM
    [ "$1" = "${1#node}" ] && number "$1" && enter_step "$1"
    [ ! -p "$folder/input.$1" ] || exec <"$folder/input.$1"
    file=$folder/process.$1
    shift
    $restore sh -c 'echo $$ >"$0"; [ -e "${0%/*}/end" ] && kill $$; exec "$@"' "$file" "$@"
    code=$?
    if [ "$code" != 0 ]; then
        (set -C && echo "$code" >"$folder/code") 2>/dev/null
        # The others may save their work, so they get one signal only.
        [ "$end_all" = 1 ] && (set -C && true >"$folder/end") 2>/dev/null && end_others
    fi
    rm -f "$file"
    exit "$code"
}
start() {
    : >"$folder/process.$1" || exit
    run "$@" &
    started="$started $!"
}
# gpuvine sends signals to `srun` and to its commands, but a script only to `srun`, which then has to
# pass them on. This process has ended if all got one.
watch() {
    $reset sleep 1000000000 </dev/null >/dev/null 2>&1 &
    watched=$!
}
pass_on() {
    interrupted=1
    case $1 in INT | TERM) true >"$folder/end" ;; esac
    # Not in variables: the next signal calls this again meanwhile.
    set -- "$1" "$(echo $(cat "$folder"/process.* 2>/dev/null))" "${watched:-$$}"
    sleep 0.2
    if is_running "$3"; then
        send "$1"
    else
        [ "$3" != "$watched" ] || watch
        # Those that were just starting may have missed it.
        [ ! -e "$folder/end" ] || send "$1" "$2"
    fi
}
# As in Slurm, each process on this node gets a copy of the standard input.
copy_input() {
    set -- $(seq -f input.%.0f 0 $((copies - 1)))
    (cd "$folder" && mkfifo "$@") || exit
    { (trap '' PIPE && cd "$folder" && exec tee "$@" <&3 >/dev/null 2>&1) & } 3<&0
    copier=$!
}
started='' watched='' copier='' local=0 code=0
if [ "$others$tasks" != 1 ]; then
    rm -rf "$folder" && mkdir "$folder" || exit
    trap 'rm -rf "$folder"; kill -s KILL $watched $copier 2>/dev/null' EXIT
    for name in HUP INT TERM USR1 USR2; do trap "pass_on $name" "$name"; done
    for other in $others; do
        node=${other%%:*}
        set -- "${0%/*}/nodes" srun "$node" --place="${other#*:};tasks=$tasks" -- "$@"
        start "node$node" "$@"
        shift 5
    done
fi

unset SRUN_NODES
export SRUN_GPUS="$used.$step" SLURM_GPUS_ON_NODE="$gpus" CUDA_VISIBLE_DEVICES
if [ "$gpus" = 0 ]; then
    CUDA_VISIBLE_DEVICES=-1
elif [ "$gpus" != "$all" ] && [ "$copies" != 0 ]; then
    CUDA_VISIBLE_DEVICES=$(echo "$CUDA_VISIBLE_DEVICES" | cut -d , -f "$mine")
fi
if [ "$others$tasks" = 1 ]; then
    [ "$lead" ] && describe && number 0
    enter_step 0
    [ ! "$SRUN_SIGNAL" ] || exec $restore sh -c 'exec "$@"' srun "$@"
    exec "$@"
fi
[ "$copies" = 0 ] || describe
[ "$copies" = 0 ] || [ "$0" = srun ] || [ ! "$is_first" ] || [ -c /dev/stdin ] || copy_input
while [ "$local" -lt "$copies" ]; do
    start "$local" "$@"
    local=$((local + 1))
done
watch
for process in $started; do
    interrupted='' && wait "$process"
    ended=$?
    # It may have ended before the signal came.
    while [ "$interrupted" ]; do
        interrupted='' && wait "$process"
        again=$?
        [ "$again" = 127 ] || ended=$again
    done
    [ "$code" = 0 ] && code=$ended
done
# The first that has failed, unless the job has removed this.
[ "$code" = 0 ] || { read -r code <"$folder/code"; } 2>/dev/null
exit "${code:-1}"
