#!/bin/sh
# A job that runs until the test opens its gate, and leaves a witness file for each start and end.
#
# Usage: job.sh WITNESS_FOLDER NAME GATE
set -eu
name=$2${SLURM_ARRAY_TASK_ID:+.$SLURM_ARRAY_TASK_ID}

mktemp "$1/started-$name-XXXXXX" >/dev/null
seq 1 5000
until [ -e "$1/gate-$3" ]; do sleep 0.3; done
seq 5001 10000
mkdir -p out
cat input >"out/$name"
echo "$name" >>"out/$name"
mktemp "$1/ended-$name-XXXXXX" >/dev/null
