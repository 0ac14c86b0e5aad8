#!/bin/sh
# Stands in for conda and mamba in a job whose conda environment is active from the start.

tools=${0%/*}
program=${0##*/}
place=${tools%/*}

# Says that another name than that in the list means the job's environment, too.
tell_other_name() {
    if [ -n "$1" ] && [ "$1" != base ] && [ ! -d "$place/envs/$1" ]; then
        printf 'gpuvine: the environment of the job is used in the place of %s\n' "$1" >&2
    fi
}

# The real program can do these two only as a function of the shell.
case ${1-} in
activate)
    tell_other_name "${2-}"
    exit 0
    ;;
deactivate) exit 0 ;;
esac

# The node's own program finds the job's environment through CONDA_ENVS_PATH. The search
# begins behind this script, so that it cannot start itself again.
rest=:$PATH:
rest=${rest##*:"$tools":}
while [ -n "$rest" ]; do
    other=${rest%%:*}/$program
    rest=${rest#*:}
    if [ -f "$other" ] && [ -x "$other" ]; then
        exec "$other" "$@"
    fi
done

case $* in
init | "init "* | shell.*" hook" | "shell hook"*) ;;
"info --base") printf '%s\n' "$place" ;;
"run "*)
    shift
    while :; do
        case ${1-} in
        -n | --name | -p | --prefix)
            tell_other_name "${2-}"
            shift
            ;;
        --cwd)
            cd "${2-}" || exit
            shift
            ;;
        -*) ;;
        *) exec "$@" ;;
        esac
        shift
    done
    ;;
*)
    printf 'gpuvine: this node has no %s for "%s"; add packages to the list of the job\n' "$program" "$*" >&2
    exit 127
    ;;
esac
