//! The sentences with which `gpuvine why` explains the rules of the queue. They travel as text, so
//! that a home can show the rules of a later version.

use std::collections::BTreeSet;

use humantime::format_duration;

use super::gpus_left::{Applicant, GpusLeft};
use super::overdue::OVERDUE_AFTER;
use crate::core::scheduler::placement::{could_fill, matching};
use crate::core::scheduler::queue::{Queue, Waiting};
use crate::model::id::JobId;
use crate::model::report::Report;
use crate::model::time::Duration;

pub(super) const TOO_EARLY: &str =
    "no GPUs are kept empty for it yet, because the jobs in its way may run for long";
pub(super) const LEAST_RUN: &str =
    "preemptible jobs give way to it when they have had their least run time";
pub(super) const BORROWS: &str =
    "it is beyond a limit on GPUs, so it gets only those that are free";

pub(super) fn overdue() -> String {
    format!("it has waited for over {} hours, so it goes first", OVERDUE_AFTER.as_secs() / 3_600)
}

pub(super) fn giving_way(jobs: &BTreeSet<JobId>) -> String {
    match (jobs.first(), jobs.len()) {
        (Some(job), 1) => format!("job {job} is giving way to it"),
        (_, count) => format!("{count} jobs are giving way to it"),
    }
}

pub(super) fn too_long(secs: u64) -> String {
    let time = format_duration(Duration::from_secs(secs));
    format!("an admin has capped --time at {time}: shorten it with `gpuvine update --time`")
}

/// Why the first job of the queue is ahead of another, unless the fair share decides that.
pub(super) fn behind(first: &Waiting, waiting: &Waiting, queue: &Queue) -> Option<String> {
    let [theirs, own] = [first, waiting].map(|it| queue.priority(&it.user.1, it.request.priority));
    let user = &first.user.1;
    if theirs.0 > own.0 {
        Some(format!("jobs of {user} go first: an admin has given them priority {}", theirs.0))
    } else if theirs > own {
        Some(format!(
            "a job of {user} goes first with --priority {}, which admins can cap",
            theirs.1
        ))
    } else {
        let is_passed = first.request.is_short() && !waiting.request.is_short();
        is_passed.then(|| "jobs with a --time of up to 15 minutes go first".into())
    }
}

/// Why a request does not get a node that could run it, if an admin or an owner is the cause.
pub(super) fn kept_out(
    job: &Applicant<'_>,
    report: &Report,
    left: &GpusLeft<'_>,
) -> Option<String> {
    let (need, name, (account_on, user)) = (&job.request.need, &report.name, job.waiting.user());
    if report.is_borrowed_by(account_on, user) && could_fill(need, report) {
        return match job.is_preemptible {
            true => report
                .is_closed_to(account_on, user)
                .then(|| format!("the owner of {name} does not lend it at present")),
            false => Some(format!("{name} is a workstation, and takes only --preemptible jobs")),
        };
    }
    if job.is_preemptible || left.bookings.is_empty() || !could_fill(need, report) {
        return None;
    }
    let (holder, booking) =
        matching(need, report).find_map(|gpu| left.bookings.in_the_way(&gpu.uuid, job.waiting))?;
    Some(format!(
        "GPUs of {name} are reserved for {holder} from {} until {}, except for jobs that end \
         before or are --preemptible",
        booking.from, booking.until
    ))
}
