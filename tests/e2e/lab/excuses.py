"""Everything that the judge accepts although a local directory would behave differently.

A refusal, a warning or a failure is excused only if its message has the words of a row, and the
cause of that row is in the plan. Each run counts how often it has used each row.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass

import causes
from causes import Claim, after_step

# The subjects of excuses, each named by the fault that it is without an excuse.
REFUSAL = "a submission is refused without a cause"
WARNING = "a warning has no cause"
ENDING = "a job does not succeed"
COMMAND = "a command fails without a cause"
CALL = "a service does not answer"
TENANT = "a job of a crowded plan ends without a cause"

# The parts of a message that its cause has to confirm.
OTHER = r"(?P<other>\w{12})"
PLACES = r"(?P<places>.+?)"


@dataclass(frozen=True)
class Excuse:
    subject: str
    words: str
    cause: Callable


# A row with only a sentence concerns no message. The rule that knows its cause calls `allow`.
TABLE = {
    "missing data": Excuse(
        REFUSAL, rf"--data {PLACES}: .*(No such|no files|not exist)", causes.data_is_missing
    ),
    "data is still written": Excuse(
        REFUSAL,
        rf"--data {PLACES} would send .* job {OTHER} of --after",
        causes.data_is_written_earlier,
    ),
    "data in a shared path": Excuse(
        REFUSAL, rf"jobs cannot share {PLACES}: --data names", causes.data_is_shared
    ),
    "--fresh with --out .": Excuse(
        REFUSAL, "--fresh: .* also means your code", causes.code_is_fresh
    ),
    "service with --out .": Excuse(
        REFUSAL, r"jobs cannot share \./: the command starts there", causes.service_shares_code
    ),
    "--fresh without --out": Excuse(REFUSAL, "--fresh needs --out", causes.nothing_is_fresh),
    "update without its data": Excuse(
        REFUSAL, rf"keeps its data in {PLACES} on", causes.update_lacks_data
    ),
    "--after removed results": Excuse(
        REFUSAL, rf"--after {OTHER}: cannot get its results", causes.results_were_given_up
    ),
    "--after on another machine": Excuse(
        REFUSAL,
        rf"only detached jobs can wait|cannot find job `{OTHER}`: \w+ does not answer",
        causes.waits_for_other_machine,
    ),
    "--time above the cap": Excuse(REFUSAL, "--time", causes.exceeds_time_cap),
    "no room for the record": Excuse(
        REFUSAL, "has to store the job, but cannot: disk full", causes.any_job_has_flooded
    ),
    "ignored place": Excuse(WARNING, rf", left out {PLACES}$", causes.ignored_places),
    "files behind a link": Excuse(
        WARNING, rf"starts without the files behind the link {PLACES};", causes.ignored_places
    ),
    "offer of --auto": Excuse(
        WARNING, rf"the job runs without {PLACES}; to add .*: --auto$", causes.auto_would_add
    ),
    "--fresh": Excuse(WARNING, rf"starts without the files in {PLACES};", causes.fresh_places),
    "unnamed files of a job": Excuse(
        WARNING,
        rf"starts without {PLACES}, which job {OTHER} has written; to get them: gpuvine pull",
        causes.places_left_on_node,
    ),
    "data may hide results": Excuse(
        WARNING,
        rf"if job {OTHER} writes into {PLACES}, this job will not see",
        causes.data_of_job_without_out,
    ),
    "data among results": Excuse(
        WARNING,
        rf"writes into {PLACES} will not be downloaded, because --data",
        lambda claim: claim.places <= claim.job.data & claim.job.named,
    ),
    "data is shared elsewhere": Excuse(
        WARNING, rf"--data sends {PLACES} as it is here", causes.data_is_shared
    ),
    # These four must be true, but they excuse no read.
    "copy of a shared path": Excuse(
        WARNING, rf"the job gets {PLACES} as it is here, but your jobs", causes.places_were_shared
    ),
    "newer version beside": Excuse(
        WARNING,
        r"(has written a newer version; .* mv --|an earlier job has left) (?P<path>\S+) ",
        causes.path_exists,
    ),
    "version left on a node": Excuse(
        WARNING, r"starts with your (?P<path>\S+), and not with the version of", causes.path_exists
    ),
    "deleted result": Excuse(
        WARNING,
        r"the job gets (?P<path>\S+) of job \w+, although you have deleted",
        lambda claim: not causes.path_exists(claim),
    ),
    "shared path hides results": Excuse(
        WARNING,
        rf"starts without what job {OTHER} writes into {PLACES},",
        causes.shared_before_job_without_out,
    ),
    "shared path hides a change": Excuse(
        WARNING, rf"will not see your change to {PLACES}:", causes.places_changed_beside_shared_path
    ),
    "earlier files were removed": Excuse(
        WARNING, "starts without .* has removed them", causes.places_given_up
    ),
    "service data elsewhere": Excuse(
        WARNING, "this version starts without earlier data", causes.places_of_service_elsewhere
    ),
    "own copy of a shared path": Excuse(
        WARNING,
        rf"gets its own copy of {PLACES}, so .* it could not (continue|leave)",
        causes.shared_paths_of_moving_job,
    ),
    "own copy of a database": Excuse(
        WARNING,
        rf"gets its own copy of {PLACES}, so .* a job over several nodes cannot share",
        causes.databases_of_spread_job,
    ),
    "restart from scratch": Excuse(
        WARNING,
        "without --out, the job starts from scratch|without its own checkpoints",
        causes.restarts_without_results,
    ),
    "waits for an attached job": Excuse(
        WARNING,
        rf"keep this machine running until job {OTHER} has ended",
        causes.predecessor_is_attached,
    ),
    "update drops --allow": Excuse(WARNING, "this one has no --allow", causes.drops_callers),
    "no room for the job's files": Excuse(
        WARNING, "no always-on node could take the job and its files", causes.any_job_has_flooded
    ),
    "the job's own failure": Excuse(
        ENDING, r"^failed: [^;]*exit code 1\b", causes.has_failed_by_itself
    ),
    "cancelled": Excuse(ENDING, "^cancelled", after_step("cancel")),
    "stopped service": Excuse(
        ENDING, "a service that was stopped or replaced", after_step("stop", "serve")
    ),
    "client is gone": Excuse(ENDING, "^cancelled", after_step("close", "days")),
    "nodes without contact": Excuse(
        ENDING, r"^lost: node \d.* without contact with its home", after_step("days")
    ),
    "daemon restarted first": Excuse(
        ENDING,
        "^rejected: this node's daemon was restarted before|^lost: .*(?P<power>lost power) while",
        causes.daemon_has_ended_first,
    ),
    "earlier job has failed": Excuse(
        ENDING, rf"^rejected: job {OTHER} .*had to succeed first", causes.predecessor_has_failed
    ),
    "earlier results were removed": Excuse(
        ENDING, rf"^rejected: .*cannot get the results of job {OTHER}", causes.results_were_given_up
    ),
    "shared path was removed": Excuse(
        ENDING, rf"has removed the shared {PLACES};", causes.shared_path_was_given_up
    ),
    "earlier job has changed data": Excuse(
        ENDING,
        rf"job {OTHER} of --after has changed {PLACES}, and --data",
        causes.data_is_written_earlier,
    ),
    "earlier results conflict": Excuse(
        ENDING, rf"have left different versions of {PLACES};", causes.predecessors_have_diverged
    ),
    "own flood": Excuse(ENDING, "it was filling the disk", causes.job_has_flooded),
    "write beside a flood": Excuse(
        ENDING, r"^failed: [^;]*exit code 1\b", causes.has_met_full_disk
    ),
    "waits after the user's flood": Excuse(
        ENDING,
        "^waiting: .*(earlier jobs of this user have left|no storage space)",
        causes.user_has_flooded,
    ),
    "waits beside a shared flood": Excuse(
        ENDING, "^waiting: .*accepts no new jobs", causes.flood_stays_in_shared_path
    ),
    "exit code of the job": Excuse(COMMAND, "^(run|wait|attach):", causes.has_not_succeeded),
    "rejected at once": Excuse(COMMAND, "^submit: .* was rejected", causes.has_not_succeeded),
    "job has ended": Excuse(
        COMMAND,
        r"^(hold|release|cancel|requeue|update|sync|detach): .*(has succeeded|has failed|was cancelled|was rejected|is lost|has (already )?ended|does not run$)",
        causes.may_have_ended,
    ),
    "job has started": Excuse(
        COMMAND, r"^(hold|release): .* is (running|starting)", causes.has_left_queue
    ),
    "job is not running": Excuse(
        COMMAND,
        r"^(cp|ls|logs|requeue|sync): .*(is waiting|is starting|no (files|output) yet|never ran)",
        causes.may_not_have_started,
    ),
    "pull before the end": Excuse(COMMAND, "^pull: .*has not ended", causes.may_not_have_ended),
    "job has left no files": Excuse(
        COMMAND,
        "^(pull|cp|ls): .*(no node has files|has no shared|no files of yours)",
        causes.has_no_files,
    ),
    "files were removed": Excuse(
        COMMAND, "^(pull|cp|ls|logs|wait|attach): .*removed", causes.files_were_given_up
    ),
    "output beside a flood": Excuse(
        COMMAND, "^(logs|attach): .*the node has discarded them", causes.any_job_has_flooded
    ),
    "files of a lost attempt": Excuse(COMMAND, "^pull: .*the job was lost", after_step("days")),
    "job is not handed over yet": Excuse(
        COMMAND, "^attach: .*belongs to a running", lambda claim: not claim.job.has_no_window
    ),
    "only its closed laptop knows the job": Excuse(
        COMMAND, r"cannot find job `\w+`: \w+ does not answer", causes.is_attached_to_closed_laptop
    ),
    "input cannot be repeated": Excuse(
        COMMAND, "^requeue: .*is not detached", lambda claim: claim.job.step.command == "run"
    ),
    "files came from the window": Excuse(
        COMMAND, "^requeue: .*has got its files from", lambda claim: claim.job.has_no_window
    ),
    "earlier results come first": Excuse(
        COMMAND, "^pull: .*results of earlier jobs are downloaded first", causes.predecessors
    ),
    "file in a directory's place": Excuse(
        COMMAND,
        r"^(run|wait|attach|pull): .* (?P<unit>\S+) is a file or a link here",
        causes.folder_has_stayed_elsewhere,
    ),
    "--fresh beside a database": Excuse(
        COMMAND,
        r"^(run|wait|attach|pull): .* (?P<places>\S+)\.job-\w+ is a second copy of a database",
        causes.another_copy_began_fresh,
    ),
    "no such file": Excuse(COMMAND, rf"^cp: .* has no file {PLACES}$", causes.place_is_missing),
    "whole array": Excuse(COMMAND, "^(attach|cp|ls): .* is an array", causes.has_elements),
    "service waits for a job": Excuse(
        CALL, rf"job {OTHER} .*has not ended yet|held", causes.service_is_blocked
    ),
    "service was rejected": Excuse(CALL, "no service|no_such_service", causes.follows_other_jobs),
    "data of a service was removed": Excuse(
        CALL, r"has removed the shared (?P<places>\S+);", causes.shared_path_was_given_up
    ),
    "service beside a flood": Excuse(CALL, "disk|no storage space", causes.any_job_has_flooded),
    "vacated": Excuse(TENANT, "^cancelled|stopped or replaced", lambda claim: claim.job.is_vacated),
    "missing directory": Excuse(
        TENANT, "directory /nowhere does not exist", causes.directory_is_missing
    ),
    "more GPUs than the limit": Excuse(TENANT, "^rejected: .*may have", causes.exceeds_gpu_limit),
    "only workstations": Excuse(
        TENANT, "^rejected: .*a lent workstation needs --preemptible", causes.all_servers_are_lent
    ),
    # Only the user of a job sees why it was rejected, and an expelled machine cannot ask.
    "expelled machine": Excuse(
        TENANT, "^rejected: None|expelled|stopped or replaced", causes.machine_was_expelled
    ),
    "lost server": Excuse(TENANT, "^lost", causes.server_was_lost),
    "run again": "Each requeue, retry, drain, preemption or lost contact allows one more run.",
    "quiet submission": "With --quiet and sbatch, ignored places are left out without a message.",
    "clock is behind": "While days remain to be skipped, each local file looks like a late edit.",
    "read beside a writer": "A later writer of the item may have run already.",
    "read after a warning": "The user was warned of the place before the start.",
    "read of a diverged unit": "A job has changed the unit after a warning, or `pull` has.",
    "given up": "The user has agreed to lose the file, with --yes, --fresh or by leaving it.",
    "files of a flood": "A node removes the files of a job that has filled its disk.",
    "pulled old file": "`pull` brings what its job has written, if that replaces nothing newer.",
    "files of a job were asked for": "`pull`, or the --out of a job after it, may replace files.",
    "result of an earlier plain job": "A later result gets its name, as it would locally.",
    "half-saved file": "A file that is written in place may be sent while it is empty.",
    "edit in conflict": "An edit need not arrive if the job has written that path.",
    "session was ended": "`cancel --all` or a laptop that was switched off has ended the session.",
    "download is blocked": "The user has put a file where the session has a directory of results.",
    "job waits for a drained server": "A job with a shared path can start only on that server.",
    "continues under a cap": "A job that has given way continues under a new cap on --time.",
    "unpredictable start": "A preemption, or a node's refusal of a directory, has met --explain.",
}


def allow(lab, name, has_cause=True):
    """Counts the use of a row if its cause exists. Returns whether the cause exists."""
    assert name in TABLE, f"no excuse is named {name!r}"
    if has_cause:
        lab.excused[name] += 1
    return bool(has_cause)


def find(lab, subject, job, message, during=None):
    """Returns what the cause of a message has found, or None if the message has no excuse."""
    for name, excuse in TABLE.items():
        if isinstance(excuse, Excuse) and excuse.subject == subject:
            words = re.search(excuse.words, message, re.DOTALL)
            if words and (found := excuse.cause(Claim(lab, job, words, during))):
                allow(lab, name)
                return found
    return None


def demand(lab, subject, job, message, during=None):
    """Like `find`, but a message without an excuse is a fault."""
    found = find(lab, subject, job, message, during)
    if not found:
        lab.fault(subject, f"{job.step.target}: {message.strip()}")
    return found
