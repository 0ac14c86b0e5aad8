"""Trains up to a step, and keeps the last two checkpoints."""

import os
import signal
import sys

import jax
import orbax.checkpoint as ocp

options = ocp.CheckpointManagerOptions(max_to_keep=2)
state = {"weights": jax.numpy.arange(4.0)}
with ocp.CheckpointManager(os.path.abspath("runs"), options=options) as manager:
    if first := manager.latest_step() or 0:
        state = manager.restore(first, args=ocp.args.StandardRestore(state))
    print("from", first)
    for step in range(first + 1, int(sys.argv[1]) + 1):
        state["weights"] -= 0.1 * jax.grad(lambda it: (it**2).sum())(state["weights"])
        manager.save(step, args=ocp.args.StandardSave(state))
print(state["weights"])
if "pause" in sys.argv:
    print("paused", flush=True)
    signal.pause()
