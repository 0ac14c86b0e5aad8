KNOWN_FAULTS = {
    # These are files in `plans`, because a change of the generator changes the plan of a seed.
    "days-pass-under-two-nodes": (
        "a job does not succeed",
        "a job on two nodes is lost if 30 days pass at once and its laptop then loses power",
    ),
    "out-after-array-without-out": (
        "a warning has no cause",
        "a job with --out starts without the files that an array has left on its nodes",
    ),
    "retire-under-shared-path": (
        "a server cannot retire",
        "a shared path stays on a drained server while a job that is bound to that server waits",
    ),
    "renamed-program": (
        "the project differs from the local directory",
        "a program that a job with --auto renames stays on its node, and keeps its old name here",
    ),
    # This plan is in `rare_plans`, which no check runs, because it fails only in some runs.
    "result-that-both-have-deleted": (
        "a laptop does not keep its files",
        "a result arrives although both the job and its user have deleted it meanwhile",
    ),
    # `.ci/simulate` replays this one.
    "simulator seed 10810261": (
        "outcome_recorded_once",
        "a rejected job gets another reason on its submitter when most of its holders are expelled",
    ),
    # The seed shows this one with the simulator and the options of commit 45781ddc.
    "simulator seed 731065": (
        "queue_keeps_order",
        "a job loses its place in the queue if its home returns after its standby has replaced it",
    ),
}
