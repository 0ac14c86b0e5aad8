"""A command fails only for a cause in the plan, and its message names that cause."""

import excuses


def check(lab):
    for job, message, during in lab.failures:
        excuses.demand(lab, excuses.COMMAND, job, message, during)
