# The plans that find a fault which is not fixed yet, each with the kind of that fault and a
# sentence about it. They are files in `plans`, because a change of the generator changes the plan
# of a seed.
KNOWN_FAULTS = {}
