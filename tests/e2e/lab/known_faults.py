# The faults that are not fixed yet, each with its kind and a sentence about it. A key names a file
# in `plans`, because a change of the generator changes the plan of a seed, or a test in `tests/it`.
KNOWN_FAULTS = {}
