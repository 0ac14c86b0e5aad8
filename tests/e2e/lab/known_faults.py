"""The seeds that are expected to fail, each with the fault of gpuvine that it finds.

Such a seed passes only if it has the listed kind of fault. So the fix of a fault removes its row.
"""

KNOWN_FAULTS = {}
