"""Holds a program at a known step, so that a test can interrupt it there."""

import select
import sys
import time


def pause(is_over=lambda: False):
    """Waits for a line of input, or for `is_over`. A detached job has no input, and waits on."""
    print("paused", flush=True)
    while not is_over():
        if select.select([sys.stdin], [], [], 0)[0] and sys.stdin.readline():
            return
        time.sleep(0.1)
