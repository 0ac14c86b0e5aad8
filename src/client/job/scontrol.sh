#!/bin/sh
# The part of Slurm's `scontrol` that scripts use to find the first node. On several nodes, it
# prints addresses: the names are those of gpuvine, and other programs may not know them.
if [ "$1 $2" != "show hostnames" ] && [ "$1 $2" != "show hostname" ]; then
    echo "scontrol: in a job, gpuvine has only \`scontrol show hostnames\`" >&2
    exit 1
fi
# Other nodes choose their names, so a name is never a pattern, and `echo` could read escapes in it.
lines() {
    printf '%s\n' "$1" | tr , '\n'
}
address_of() {
    lines "$SLURM_JOB_NODELIST" | paste -d ' ' - "$GPUVINE_HOSTFILE" |
        while read -r node address _; do
            [ "$node" = "$1" ] && printf %s "$address" && break
        done
}
# In one write, so that `| head -n 1` cannot end this program with SIGPIPE.
all=$(lines "${3:-$SLURM_JOB_NODELIST}" | while read -r name; do
    address=''
    [ "$GPUVINE_HOSTFILE" ] && address=$(address_of "$name")
    printf '%s\n' "${address:-$name}"
done)
printf '%s\n' "$all"
