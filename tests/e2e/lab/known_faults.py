"""The seeds and the plans in `plans/` that are expected to fail, with the faults that they find.

Such a plan passes only if it has the listed kind of fault. So the fix of a fault removes its row.
"""

from excuses import ENDING

# A key is the name of a plan, or `seed NUMBER`.
KNOWN_FAULTS = {
    "guest-without-network": (
        ENDING,
        "a guest without a network elects itself, and its later jobs never start",
    ),
}
