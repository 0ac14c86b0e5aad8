# shellcheck shell=bash
# Functions for the cases. `PROGRAMS` in cluster.py has the helpers that jobs can use too.

# Seconds that a wait may take. Slow cases raise it.
patience=20

# register ID...: shows these ids as JOB1, JOB2... in the result.
register() { printf '%s\n' "$@" >>~/ids; }

# submit ARGUMENT...: calls sbatch, registers the id and stores it in $job.
submit() {
    job=$(sbatch --parsable "$@") || exit
    job=${job%%;*}
    register "$job"
}

# script [INTERPRETER]: writes job.sh from standard input. Files named *.sh are not compared.
script() { { echo "#!${1:-/bin/bash}" && cat; } >job.sh; }

# eventually COMMAND...: repeats the command until it succeeds, or ends the case.
eventually() {
    local deadline=$((SECONDS + patience))
    until "$@"; do
        ((SECONDS < deadline)) || { echo "timed out: $*" && exit 99; }
        sleep 0.1
    done
}

# prints TEXT COMMAND...: whether all lines of the command's output are this text.
prints() { [ "$("${@:2}" 2>/dev/null | sort -u)" = "$1" ]; }

# reaches STATE [ID], waits_for REASON [ID], ended [ID]: wait for what squeue shows.
reaches() { eventually prints "$1" squeue -h -t all -j "${2:-$job}" -o %T; }
waits_for() { eventually prints "$1" squeue -h -j "${2:-$job}" -o %r; }
ended() { eventually prints "" squeue -h -j "${1:-$job}" -o %i; }

# finish ARGUMENT...: submits a job and waits for its end.
finish() { submit "$@" && ended; }

# Prints the output of job.sh three times: on gpuvine in place, with a copy, and through `run`.
all_ways() {
    local out=~/out-$$
    finish -o "$out" job.sh && cat "$out"
    if command -v gpuvine >/dev/null; then
        GPUVINE_IN_PLACE=0 finish -o /dev/null job.sh 2>/dev/null && gpuvine logs "$job"
        gpuvine run -q job.sh
    else
        cat "$out" "$out"
    fi
}

# running OPTION...: submits a job that runs until it is cancelled, and waits for its start.
running() {
    submit -J sleeper -o /dev/null "$@" --wrap "touch ~/started-\$SLURM_JOB_ID; exec sleep 600"
    eventually test -e ~/started-"$job"
    reaches RUNNING
}

# held OPTION...: submits a job that stays in the queue.
held() { submit -J held -o /dev/null --hold "$@" --wrap true; }

# accounted [LINES]: waits until sacct shows the end of $job in at least so many lines.
accounted() { ended && eventually is_accounted "${1:-1}"; }
is_accounted() {
    local states
    states=$(sacct -n -P -j "$job" -o State,JobName)
    # Slurm calls a job "allocation" until its name arrives in the database, some seconds later.
    [[ -n $states && ! $states =~ PENDING|RUNNING|REQUEUED|allocation ]] &&
        (($(wc -l <<<"$states") >= $1))
}

# outcome [ID]: prints the state and the exit code of a job after its end.
outcome() { ended "$@" && fields JobState ExitCode < <(scontrol show job "${1:-$job}"); }

# fields KEY...: picks KEY=VALUE words from standard input, in the order of the arguments.
fields() {
    local words key
    words=$(tr -s ' ' '\n')
    for key; do grep "^$key=" <<<"$words" || echo "no $key"; done
}

# status COMMAND...: runs the command and prints its exit code.
status() {
    "$@"
    echo "exit $?"
}

# Goes to a new folder, and finds the Python programs that `run` has installed.
with_programs() {
    cd "$(mktemp -d -p ~)" || exit
    PATH=/var/cache/gpuvine-slurm/python/bin:$PATH
}

# Hides the seconds of a time below one minute.
hide_seconds() { sed -E 's/\b(00:00|0):[0-5][0-9]\b/\1:ss/g'; }

# Runs after each case, so that the next one finds an idle cluster.
clear_queue() {
    prints "" squeue -h -o %i && return
    scancel -u "$USER"
    eventually prints "" squeue -h -o %i
}
