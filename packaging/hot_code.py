#!/usr/bin/env python3
"""Prints the linker script that keeps together the code which a short command executes.

Example: packaging/hot_code.py target/release/gpuvine perf.data >packaging/hot-code.ld

The program must have its symbols. CONTRIBUTING.md says how to record the samples.
"""

import bisect
import re
import subprocess
import sys
from collections import Counter, defaultdict

# What only one of these commands executes lies on its side of what both need.
SIDES = {"sbatch": -1, "gpuvine": 1}

# A thread that lives longer belongs to a daemon or a supervisor, whose pages stay mapped.
SECONDS_MAX = 0.1

# What fewer samples have hit belongs to a rare path.
SAMPLES_MIN = 2

# A page fault maps 64 KiB. Patterns are grouped by their unused bytes for each function that is
# executed, because a pattern takes all instances of a generic function.
BYTES_EACH = [4096, 16384, 65536]


def lines(*command: str) -> list[list[str]]:
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
    return [line.split() for line in done.stdout.splitlines()]


def pattern(symbol: str) -> str:
    """Without the hashes in a symbol, which change with each compiler and dependency."""
    symbol = re.sub(r"17h[0-9a-f]{16}E.*", "17h*", symbol)
    return re.sub(r"Cs[0-9A-Za-z]{9,11}_|B[0-9A-Za-z]{0,2}_|\.\d+$", "*", symbol)


def addresses(samples: str) -> Counter[tuple[str, int]]:
    """How often each short command was seen at each address of the program."""
    threads: defaultdict[tuple[str, str], list[tuple[float, int]]] = defaultdict(list)
    for *name, thread, time, address, file in lines(
        "perf", "script", "-i", samples, "-F", "comm,tid,time,ip,dso"
    ):
        if " ".join(name) in SIDES and file.endswith("/gpuvine)"):
            threads[name[0], thread].append((float(time.rstrip(":")), int(address, 16)))
    short = {key: seen for key, seen in threads.items() if seen[-1][0] - seen[0][0] < SECONDS_MAX}
    return Counter((name, address) for (name, _), seen in short.items() for _, address in seen)


def main(program: str, samples: str) -> None:
    symbols = lines("nm", "--numeric-sort", "--print-size", program)
    functions = [it for it in symbols if len(it) == 4 and it[2] in "tT"]
    starts = [int(it[0], 16) for it in functions]
    sizes: Counter[str] = Counter()
    for _, size, _, symbol in functions:
        sizes[pattern(symbol)] += int(size, 16)
    hits: Counter[tuple[str, int]] = Counter()
    for (command, address), count in addresses(samples).items():
        hits[command, bisect.bisect(starts, address) - 1] += count
    used: defaultdict[str, set[int]] = defaultdict(set)
    sides: defaultdict[str, set[int]] = defaultdict(set)
    for (command, index), count in hits.items():
        if count >= SAMPLES_MIN:
            used[pattern(functions[index][3])].add(index)
            sides[pattern(functions[index][3])].add(SIDES[command])
    if not used:
        sys.exit(f"{samples} has no samples of a program named gpuvine")

    def place(name: str) -> tuple[int, int, str]:
        unused = sizes[name] - sum(int(functions[index][1], 16) for index in used[name])
        return bisect.bisect(BYTES_EACH, unused // len(used[name])), sum(sides[name]), name

    print("/* Written by packaging/hot_code.py. */")
    print("SECTIONS { .text.hot : {")
    for name in sorted(used, key=place):
        # The section of a cold function begins with `.text.unlikely.`.
        print(f"*(.text.*{name})")
    print("} } INSERT BEFORE .text;")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
