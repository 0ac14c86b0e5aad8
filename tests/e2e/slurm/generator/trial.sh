# shellcheck shell=bash
# Runs job.sh in one way. Prints what was observed, as sections that each end with a form feed.

# Slurm's `sbatch --wait` looks only every few seconds.
wait_for_slurm() {
    local reasons
    while reasons=$(squeue -h -j "$job" -o %r) && [[ $reasons ]] && ((SECONDS < limit)); do
        # A job with several partitions can have such a reason for a moment.
        [[ ! $reasons =~ Partition|BadConstraints ]] || ((SECONDS < 3)) || return
        sleep 0.3
    done
}

first_index() { grep -shoP '^SLURM_ARRAY_TASK_MIN=\K\d+' /srv/probes/* | head -n 1; }

# trial WAY WAITS COMMAND...
trial() {
    local way=$1 waits=$2 limit=20 job="" code
    rm -f /srv/probes/*
    mkdir logs
    echo n1 >hosts.txt
    echo "said: old" | tee old.log input.txt >logs/old.log
    printf '#!/bin/sh\nexec /srv/bin/probe "$@"\n' >train.sh
    chmod +x train.sh job.sh

    FROM_SHELL=yes timeout -k 2 $limit "${@:3}" >~/answer
    code=$?
    if [[ $4 = run ]]; then
        [[ ! -e /srv/probes/job ]] || job=$(</srv/probes/job)
    elif [[ $(<~/answer) =~ ^(Submitted batch job )?([0-9a-z]+) ]]; then
        job=${BASH_REMATCH[2]}
        [[ $way != run ]] || job=$(gpuvine --json show "$job" | grep -oPm1 '"number": ?\K\d+')
        if [[ $waits = True ]]; then
            sleep 1.5
        elif [[ $way = slurm ]]; then
            wait_for_slurm
        else
            timeout $limit gpuvine wait "$job" &>/dev/null
            # Without --output, the messages of an array are only in its logs.
            [[ $way != run ]] || gpuvine logs "$job.$(first_index)" >&2
        fi
    fi
    printf '%s\f' "$code" "$job" "$(<~/answer)" "$([[ $job ]] && scontrol -o show job "$job")"
    for file in /srv/probes/*-*; do
        [[ ! -e $file ]] || printf '%s\f' "$(<"$file")"
    done
}
