"""Plans about results: one user's jobs write files of many names and sizes, and none may vanish.

`drawing.py` makes a plan, `playing.py` types it, `history.py` records where each file has been, and
`judge.py` has the rules. `program/trainer.py` lists the actions of the jobs and of the user.
"""

FIRST_SEED = 200_000
# Each step of these plans has this machine.
MACHINE = "laptop"
