KNOWN_FAULTS = {
    "seed 90050": (
        "a laptop does not keep its files",
        "a result arrives although both the job and its user have deleted it meanwhile",
    ),
    "seed 90053": (
        "a job does not succeed",
        "a job on two nodes is lost if 30 days pass and its laptop then loses power",
    ),
    "seed 90064": (
        "a job does not succeed",
        "a job is rejected for two versions of a database, although one continues the other",
    ),
    "seed 95209": (
        "a command fails without a cause",
        "two jobs get their own copies of a database that an unended job has yet to create",
    ),
    "seed 95369": (
        "a job lacks the results of a job that it has waited for",
        "after `clean`, --after warns of the files of a plain job, although the laptop has them",
    ),
    "seed 95423": (
        "a result is not at its path",
        "a file that a session deletes while its laptop is cut off stays on the laptop",
    ),
    "seed 95450": (
        "the project differs from the local directory",
        "a file that an element renames keeps its old name too, on a laptop that has lost power",
    ),
    "seed 95481": (
        "a job does not succeed",
        "a job that is tied to a node waits after another job has filled the home on that node",
    ),
    # The seed shows this one with the simulator and the options of commit 45781ddc.
    "simulator seed 731065": (
        "queue_keeps_order",
        "a job loses its place in the queue if its home returns after its standby has replaced it",
    ),
    "sync-of-inherited-file": (
        "a command fails without a cause",
        "sync says that a job has changed a file which the job has got through --after",
    ),
}
