#!/usr/bin/env python3
"""Prints the linker script that keeps together the code which a short command executes.

Example: packaging/hot_code.py target/release/gpuvine perf.data >packaging/hot-code.ld

The program must have its symbols. CONTRIBUTING.md says how to record the samples.
"""

import bisect
import re
import subprocess
import sys
from collections import Counter

# The names of the threads that start anew for each job.
SHORT_LIVED = {"gpuvine", "sbatch"}

# What fewer samples have hit belongs to a start of a daemon, or to a rare path.
SAMPLES_MIN = 3


def lines(*command: str) -> list[list[str]]:
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
    return [line.split() for line in done.stdout.splitlines()]


def pattern(symbol: str) -> str:
    """Without the hashes in a symbol, which change with each compiler and dependency."""
    symbol = re.sub(r"17h[0-9a-f]{16}E.*", "17h*", symbol)
    return re.sub(r"Cs[0-9A-Za-z]{9,11}_|B[0-9A-Za-z]{0,2}_|\.\d+$", "*", symbol)


def main(program: str, samples: str) -> None:
    symbols = lines("nm", "--numeric-sort", "--print-size", program)
    functions = [it for it in symbols if len(it) == 4 and it[2] in "tT"]
    starts = [int(it[0], 16) for it in functions]
    sizes: Counter[str] = Counter()
    for _, size, _, symbol in functions:
        sizes[pattern(symbol)] += int(size, 16)
    hits: Counter[str] = Counter()
    for *thread, address, file in lines("perf", "script", "-i", samples, "-F", "comm,ip,dso"):
        if " ".join(thread) in SHORT_LIVED and file.endswith("/gpuvine)"):
            hits[functions[bisect.bisect(starts, int(address, 16)) - 1][3]] += 1
    used = Counter(pattern(symbol) for symbol, count in hits.items() if count >= SAMPLES_MIN)
    if not used:
        sys.exit(f"{samples} has no samples of a program named gpuvine")
    print("/* Written by packaging/hot_code.py. */")
    print("SECTIONS { .text.hot : {")
    # A pattern takes all instances of a generic function. Those with most unused code come last.
    for name in sorted(used, key=lambda name: ((sizes[name] // used[name]).bit_length(), name)):
        print(f"*(.text.{name})")
    print("} } INSERT BEFORE .text;")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
