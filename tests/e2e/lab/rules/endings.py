"""A job runs once and succeeds, unless something was done to it or to a job that it waits for."""


def may_be_rejected(lab, job):
    """Whether something that the job needs has failed, is gone or differs from the local files."""
    cleaned = {place for it in lab.jobs_of(job.user) if it.is_given_up for place in it.shared}
    if any(f"has removed the shared {place}" in str(job.reason) for place in cleaned & job.named):
        return True
    diverged_by = {cause for _, cause in lab.references[job.user].diverged.values()}
    is_spoiled = (it.is_given_up or it in diverged_by for it in [job, *job.awaited])
    return any(is_spoiled) or any(it.state != "succeeded" for it in job.awaited)


def check(lab):
    for job in lab.jobs.values():
        if job.lineage:
            continue
        lab.counts[f"jobs {job.state}"] += 1
        starts = len(lab.witnesses.events("started", job.name))
        if starts > len(job.indexes) and not job.may_restart:
            lab.fault("a job has run twice", job.name)
        if job.state == "succeeded":
            if not lab.witnesses.have_all("done", job):
                lab.fault("a job has succeeded without its work", job.name)
        elif not (job.may_fail or lab.is_disk_short or not starts and may_be_rejected(lab, job)):
            lab.fault("a job does not succeed", f"{job} is {job.state}: {job.reason}")
