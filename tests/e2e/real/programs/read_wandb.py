"""Prints what `wandb sync` would upload of an offline run: its commit, settings and history."""

import struct
import sys
from pathlib import Path

from wandb.proto.wandb_internal_pb2 import Record

# The file is a LevelDB log after a header of 7 bytes. A record may be split between blocks.
BLOCK = 32 * 1024
HEADER = struct.Struct("<IHB")
FULL, LAST = 1, 4


def records(log):
    at = 7
    record = b""
    while at + HEADER.size <= len(log):
        if -at % BLOCK < HEADER.size:
            at += -at % BLOCK
        _, length, kind = HEADER.unpack_from(log, at)
        at += HEADER.size + length
        record += log[at - length : at]
        if kind in (FULL, LAST):
            yield Record.FromString(record)
            record = b""


for record in records(Path(sys.argv[1]).read_bytes()):
    if record.HasField("run"):
        print(f"commit {record.run.git.commit} of {record.run.git.remote_url}")
        print([(it.key, it.value_json) for it in record.run.config.update if it.key == "lr"])
    for item in record.history.item:
        if "loss" in [item.key, *item.nested_key]:
            print("loss", item.value_json)
    if record.HasField("exit"):
        print("exit code", record.exit.exit_code)
