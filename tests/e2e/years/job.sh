#!/bin/sh
# A job that waits for its gate. It leaves witnesses outside of gpuvine: a line for each start, and
# the checksum of its result with the id of its node.
set -e
name=$2.${GPUVINE_ARRAY_INDEX:-0}
# As trainers do that save a checkpoint.
trap 'exit 0' TERM
echo "$GPUVINE_NODE_ID" >>"$1/$name.starts"
until [ -e "$1/$2.gate" ]; do
    head -c 1000000 /dev/zero >checkpoint
    sleep 0.5 || true
done
mkdir -p "$2"
head -c 300000 /dev/urandom >"$2/$name"
echo "log of $2"
echo "$(sha256sum <"$2/$name") $GPUVINE_NODE_ID" >"$1/$name.done"
