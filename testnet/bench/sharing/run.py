"""A program that takes memory of its GPU through CUDA's driver, and fails if the GPU is full.

Usage: run.py LIBRARY STEP...

Each step is `2G` to take so much more memory, `1.5s` to wait, `@FILE` to wait until that file
exists, or `fail` to fail for another reason.
"""

import ctypes
import os
import sys
import time


def take(cuda: ctypes.CDLL, gib: float) -> None:
    address = ctypes.c_uint64()
    code = cuda.cuMemAlloc_v2(ctypes.byref(address), ctypes.c_size_t(int(gib * 2**30)))
    if code != 0:
        sys.exit(f"cuMemAlloc returns {code} for {gib} GiB")


def main(library: str, *steps: str) -> None:
    cuda = ctypes.CDLL(library)
    cuda.cuInit(0)
    for step in " ".join(steps).replace("+", " ").split():
        if step.startswith("@"):
            while not os.path.exists(step[1:]):
                time.sleep(0.1)
        elif step == "fail":
            sys.exit("ValueError: the loss is NaN")
        elif step.endswith("G"):
            take(cuda, float(step[:-1]))
        else:
            time.sleep(float(step[:-1]))
    with open("done.txt", "a", encoding="utf-8") as result:
        print("done", file=result)


if __name__ == "__main__":
    main(*sys.argv[1:])
