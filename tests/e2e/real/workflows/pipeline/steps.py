"""Prepares data, fits a line to it, or measures its error."""

import os
import sys

import numpy as np

step, seed = sys.argv[1:]
os.makedirs("work", exist_ok=True)
if step == "prepare":
    np.savetxt("work/data", np.random.default_rng(int(seed)).normal(size=(2, 100)))
elif step == "train":
    np.savetxt("work/model", np.polyfit(*np.loadtxt("work/data"), 1))
else:
    inputs, targets = np.loadtxt("work/data")
    with open("work/errors", "a") as errors:
        print(np.std(np.polyval(np.loadtxt("work/model"), inputs) - targets), file=errors)
    os.remove("work/data")
