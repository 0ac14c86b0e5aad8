# The faults that are not fixed yet, each with its kind and a sentence about it. A key names a file
# in `plans`, because a change of the generator changes the plan of a seed, or a test in `tests/it`.
KNOWN_FAULTS = {
    # These two slow tests fail in a few of a hundred runs on an overloaded machine.
    "a_job_does_not_wait_for_the_node_that_has_written_its_checkpoint": (
        "a test fails",
        "release on a laptop is sometimes not stored right after one of three servers has left",
    ),
    "a_lasting_job_takes_edits_although_no_server_has_its_large_project": (
        "a test fails",
        "requeue sometimes accepts a job whose large project `gpuvine run` has sent",
    ),
}
