# The faults that are not fixed yet, each with its kind and a sentence about it. A key names a file
# in `plans`, because a change of the generator changes the plan of a seed, or a test in `tests/it`.
KNOWN_FAULTS = {
    "plain-job-beside-a-shared-database": (
        "a warning has no cause",
        "the judge knows no cause for a warning about the files of a job that has flooded its disk",
    ),
    "plain-job-deletes-an-earlier-result": (
        "a job without results changes a local file",
        "a result is missing here after a plain job has deleted it, although no option names it",
    ),
}
