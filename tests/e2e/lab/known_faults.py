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
    "seed 200519": (
        "a local file vanishes",
        "a file that a job moves out of its --out is deleted here, and is only named as left there",
    ),
    "seed 200638": (
        "a local file vanishes",
        "a file that a job moves to /tmp is replaced here, and is only named as left on its node",
    ),
    "seed 200717": (
        "a job starts without an earlier result",
        "after the index was deleted, a job silently lacks the code that a plain job has left",
    ),
    "seed 200731": (
        "a file is neither here nor named",
        "after the index was deleted, wait does not name the code that a job with --auto has left",
    ),
    "sync-of-inherited-file": (
        "a command fails without a cause",
        "sync says that a job has changed a file which the job has got through --after",
    ),
}
