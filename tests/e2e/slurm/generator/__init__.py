"""Generates batch scripts, and compares what Slurm and gpuvine make of them."""
