"""Finds the cause of an excuse in the plan and in the witnesses' log.

Each cause takes a `Claim`, and returns whether it exists. If the cause of a warning returns a set,
the job may see those places differently.
"""

import re
from dataclasses import dataclass

from crowd import WORKSTATION
from files import DATABASES, PLACES
from plan import SERVERS


@dataclass
class Claim:
    """What gpuvine has said about a job, or about a tenant of a crowded plan."""

    lab: object
    job: object
    words: re.Match
    # For a command, the positions in the witnesses' log at which it began and ended.
    during: tuple[int, int] | None = None

    @property
    def places(self):
        """The places that the message names."""
        return places_in(self.words["places"])

    @property
    def other(self):
        """The other job that the message names."""
        jobs = self.lab.jobs_of(self.job.user)
        return next((job for job in jobs if job.id == self.words["other"]), None)

    @property
    def own_jobs(self):
        return self.lab.jobs_of(self.job.user)

    @property
    def earlier_jobs(self):
        return [job for job in self.own_jobs if job.typed_at < self.job.typed_at]


def places_in(text):
    return {place for place in PLACES if re.search(rf"(?<![\w-]){place}\b", text)}


def after_step(*commands):
    """One of these steps has concerned the job before its end."""
    return lambda claim: any(claim.job.disturbances[command] for command in commands)


def is_attached_to_closed_laptop(claim):
    return claim.job.is_attached and after_step("close")(claim)


def daemon_has_ended_first(claim):
    """After a power cut, the daemon cannot tell whether its attached job had started."""
    steps = ["power-cut"] if claim.words["power"] else ["close", "restart"]
    return after_step(*steps)(claim)


def predecessors(claim):
    """The jobs of `--after`, and the earlier jobs that a shared path connects with the job."""
    shared = set(DATABASES).union(claim.job.shared, *(job.shared for job in claim.own_jobs))
    found = {claim.job}
    for earlier in reversed(claim.earlier_jobs):
        if any(earlier in job.awaited or earlier.named & job.named & shared for job in found):
            found.add(earlier)
    return found - {claim.job}


def places_of(jobs):
    return {place for job in jobs for place in job.written_places}


def has_flooded(lab, job):
    return bool(lab.witnesses.events("floods", job.name))


# Refused submissions


def data_is_missing(claim):
    project = claim.lab.machines.project(claim.job.machine)
    places = claim.places & claim.job.data
    return any(not (project / place / "f0").is_file() for place in places)


def data_is_written_earlier(claim):
    places = claim.places & claim.job.data
    other = claim.other
    return other in predecessors(claim) and places & (other.named | other.written_places)


def code_is_fresh(claim):
    return claim.job.is_fresh and "." in claim.job.step.values("--out")


def service_shares_code(claim):
    return claim.job.lineage and "." in claim.job.step.values("--out")


def nothing_is_fresh(claim):
    return claim.job.is_fresh and not claim.job.step.has_out


def update_lacks_data(claim):
    job = claim.job

    def cannot_continue(version):
        has_moved = job.machine != version.machine or not version.servers <= job.servers
        return has_moved or not claim.places <= job.named

    keepers = [
        other for other in claim.earlier_jobs if other.lineage and claim.places & other.named
    ]
    # The data would be that of a job which the new version waits for.
    is_replaced = keepers and any(claim.places & other.named for other in job.awaited)
    # A job that needs the data on another server waits for the end of the present version.
    is_awaited = any(
        not other.lineage and claim.places & other.named and other.typed_at > version.typed_at
        for version in keepers
        for other in claim.earlier_jobs
        if other.servers != version.servers
        if other.ended_at is None or other.ended_at >= job.typed_at
    )
    return not job.is_fresh and (is_replaced or is_awaited or any(map(cannot_continue, keepers)))


def results_were_given_up(claim):
    other = claim.other
    return other in predecessors(claim) and is_out_of_reach(claim, other)


def is_out_of_reach(claim, earlier):
    """A node may also remove the results that have arrived on another machine, or in a backup."""
    is_cleaned = earlier.disturbances["clean"] or any_job_has_flooded(claim)
    is_elsewhere = is_cleaned and (earlier.machine != claim.job.machine or earlier.has_backup)
    return is_elsewhere or earlier.is_given_up or has_flooded(claim.lab, earlier)


def data_is_shared(claim):
    return bool(places_shared_earlier(claim) & claim.job.data)


def waits_for_other_machine(claim):
    """Only its own machine knows an attached job."""
    if claim.words["other"]:
        other = claim.other
        return other and other.is_attached and not claim.lab.machines.is_on(other.machine)
    return any(job.machine != claim.job.machine for job in predecessors(claim))


def exceeds_time_cap(claim):
    cap = claim.lab.crowd and claim.lab.crowd.max_hours.get(claim.job.step.user)
    return cap and claim.job.hours > cap


# Warnings


def ignored_places(claim):
    return claim.places if claim.places <= claim.lab.left_out_by_rules(claim.job) else set()


def auto_would_add(claim):
    """It would send ignored places, and the new files of earlier jobs."""
    job = claim.job
    if job.step.command == "sbatch" or job.step.is_auto or job.step.values("--no-auto"):
        return False
    places = claim.lab.left_out_by_rules(job)
    places |= places_of(other for other in claim.earlier_jobs if other.brings_new_files)
    return bool(claim.places) and claim.places <= places


def places_left_on_node(claim):
    """The warning must be true, but it excuses no read. Reading a database can change its files."""
    other = claim.other
    if other not in claim.earlier_jobs:
        return False
    flooded = {place for place in PLACES if f"flood:{place}" in other.actions}
    return claim.places <= (other.written_places | flooded | set(DATABASES)) - other.named


def fresh_places(claim):
    return claim.places & claim.job.named if claim.job.is_fresh else set()


def data_of_job_without_out(claim):
    other = claim.other
    return (
        claim.places & claim.job.data if other in predecessors(claim) and not other.named else set()
    )


def shared_before_job_without_out(claim):
    other = claim.other
    return (
        places_shared_earlier(claim) if other in predecessors(claim) and not other.named else set()
    )


def places_shared_earlier(claim):
    return claim.places & claim.lab.shared_before(claim.job)


def places_changed_beside_shared_path(claim):
    versions = claim.lab.references[claim.job.user].all_versions()
    return places_shared_earlier(claim) & places_in(" ".join(version.item for version in versions))


def places_given_up(claim):
    jobs = [job for job in predecessors(claim) if job.id in claim.words.string]
    if jobs and all(is_out_of_reach(claim, job) for job in jobs):
        return places_of(jobs) or True
    # The warning about any other job must be true, but it excuses no read.
    others = [job for job in claim.earlier_jobs if job.id and job.id in claim.words.string]
    return any(job.disturbances["clean"] or is_out_of_reach(claim, job) for job in others)


def places_of_service_elsewhere(claim):
    job = claim.job
    versions = [other for other in claim.earlier_jobs if other.lineage]
    elsewhere = [version for version in versions if version.machine != job.machine]
    return {place for version in elsewhere for place in version.named}


def shared_paths_of_moving_job(claim):
    may_move = claim.job.step.values("--preemptible") or claim.job.step.values("--restart-on")
    shared = claim.places & claim.job.may_share | places_shared_earlier(claim)
    return shared if may_move else set()


def databases_of_spread_job(claim):
    shared = claim.places & claim.job.may_share | places_shared_earlier(claim)
    return shared if claim.job.step.values("--nodes") else set()


def restarts_without_results(claim):
    return claim.job.may_restart and (not claim.job.named or claim.job.is_array)


def predecessor_is_attached(claim):
    return claim.other in predecessors(claim) and claim.other.is_attached


def places_were_shared(claim):
    return claim.places <= set(DATABASES).union(*(job.shared for job in claim.earlier_jobs))


def path_exists(claim):
    return (claim.lab.machines.project(claim.job.machine) / claim.words["path"]).exists()


def drops_callers(claim):
    had_callers = any(job.step.values("--allow") for job in claim.earlier_jobs)
    return had_callers and not claim.job.step.values("--allow")


# Endings


def has_failed_by_itself(claim):
    return "fail" in claim.job.actions and claim.lab.witnesses.events("done", claim.job.name)


def job_has_flooded(claim):
    return has_flooded(claim.lab, claim.job)


def user_has_flooded(claim):
    return any(has_flooded(claim.lab, job) for job in claim.own_jobs)


def any_job_has_flooded(claim):
    return bool(claim.lab.witnesses.events("floods"))


def flood_stays_in_shared_path(claim):
    """A node removes any other flood at once, so that the other user can work."""
    floods = [job for job in claim.lab.jobs.values() if has_flooded(claim.lab, job)]
    return any(f"flood:{place}" in job.actions for job in floods for place in job.named)


def has_met_full_disk(claim):
    events = claim.lab.witnesses.events
    return events("floods") and events("found no space", claim.job.name)


def predecessor_has_failed(claim):
    return claim.other in predecessors(claim) and claim.other.state != "succeeded"


def shared_path_was_given_up(claim):
    given_up = {place for job in claim.own_jobs if job.is_given_up for place in job.may_share}
    return claim.places & given_up & claim.job.named


def predecessors_have_diverged(claim):
    diverged = claim.lab.references[claim.job.user].diverged
    return claim.places & places_in(" ".join(diverged)) & places_of(predecessors(claim))


# Other commands


def events_before(claim, kind, position):
    events = claim.lab.witnesses.events(kind, claim.job.name)
    return [event for event in events if event["at"] < position]


def may_have_ended(claim):
    """`rules/endings.py` asks for the cause if the job has not succeeded."""
    return claim.job.state != "succeeded" or events_before(claim, "done", claim.during[1])


def may_not_have_ended(claim):
    return claim.job.ended_at is None or claim.job.ended_at >= claim.during[0]


def has_not_succeeded(claim):
    return claim.job.state != "succeeded"


def may_not_have_started(claim):
    """A daemon hears of a start after the witness does, but before it hears of the end."""
    return may_not_have_ended(claim) or not claim.lab.witnesses.have_all("started", claim.job)


def files_were_given_up(claim):
    """A full disk also takes the files that have arrived."""
    is_spare = claim.job.is_received and any_job_has_flooded(claim)
    is_given_up = claim.job.is_given_up or claim.job.disturbances["clean"]
    return is_given_up or is_spare or job_has_flooded(claim)


def has_left_queue(claim):
    return has_not_succeeded(claim) or claim.lab.witnesses.events("started", claim.job.name)


def has_no_files(claim):
    return not events_before(claim, "read", claim.during[0]) or files_were_given_up(claim)


def another_copy_began_fresh(claim):
    own = [job for job in claim.own_jobs if job.machine == claim.job.machine]
    return any(job.is_fresh and claim.places <= job.named for job in own)


def place_is_missing(claim):
    """A node keeps only what a job has written, and a later attempt may not have got that far."""
    writes = events_before(claim, "wrote", claim.during[0])
    written = [item for write in writes for item, value in write["items"].items() if value]
    return claim.job.may_restart or not claim.places & places_in(" ".join(written))


def folder_has_stayed_elsewhere(claim):
    """A job has made a directory with the name of a file here, and has not deleted this copy of the
    file: the copy was not sent, or this machine does not get the job's results."""
    unit = claim.words["unit"]
    versions = claim.lab.references[claim.job.user].versions[unit]
    folders = [version for version in versions if version.value == "folder"]
    return any(
        version.writer.machine != claim.job.machine
        or not version.comes_home
        or version.writer.is_fresh
        or places_in(unit) & claim.lab.left_out_by_rules(version.writer)
        for version in folders
    )


def has_elements(claim):
    return claim.job.lineage or claim.job.is_array


# Calls of services


def service_is_blocked(claim):
    return claim.job.is_held or claim.other in predecessors(claim) and not claim.other.state


def follows_other_jobs(claim):
    """`rules/endings.py` asks for the cause of the rejection."""
    return predecessors(claim) and claim.lab.until_ended(claim.job)


# Tenants of crowded plans


def directory_is_missing(claim):
    return claim.job.step.values("--chdir")


def exceeds_gpu_limit(claim):
    return claim.job.gpus > claim.lab.crowd.max_gpus.get(claim.job.step.user, claim.job.gpus)


def all_servers_are_lent(claim):
    crowd = claim.lab.crowd
    nodes = crowd.nodes_for(claim.job)
    return all(WORKSTATION in crowd.obstacles(claim.job, node, 0) for node in nodes)


def machine_was_expelled(claim):
    return claim.job.step.machine in claim.lab.crowd.expelled


def server_was_lost(claim):
    return SERVERS[1] in claim.lab.machines.closed
