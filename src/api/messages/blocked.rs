//! Text for a job that waits for something other than free GPUs.

use super::{JobId, JobSnapshot, UserLimit, count};

pub(super) fn held(job: &JobSnapshot) -> String {
    let may_have_run = job.details().may_have_run;
    let why =
        if may_have_run { "because it may have started on a lost node" } else { "by its user" };
    format!("held {why}; `gpuvine release {}` lets it start", job.task.job)
}

pub(super) fn at_limit(
    UserLimit { used, limit }: UserLimit,
    needed: u32,
    is_service: bool,
) -> String {
    let gpus = count(limit, "GPU");
    // Other users read why a service waits.
    let start = match is_service {
        true => format!("its owner uses {used} of the {gpus} that this user may have at once"),
        false => format!("you use {used} of the {gpus} that you may have at once"),
    };
    if used >= limit { start } else { format!("{start}, and this job needs {needed}") }
}

pub(super) fn after(job: JobId, name: &str) -> String {
    let name = if name.is_empty() { String::new() } else { format!(" ({name})") };
    format!("job {job}{name} has not ended yet")
}
