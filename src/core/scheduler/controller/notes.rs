//! The sentences with which `gpuvine why` explains the rules of the queue. They travel as text, so
//! that a home can show the rules of a later version.

use std::collections::BTreeSet;

use super::gpus_left::{Applicant, GpusLeft};
use super::overdue::OVERDUE_AFTER;
use crate::core::scheduler::eligibility::{Obstacle, has_room};
use crate::core::scheduler::queue::{Queue, Waiting};
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::report::Report;

/// So many sentences about nodes fit into one note.
const OBSTACLES_MAX: usize = 3;

pub(super) const TOO_EARLY: &str = "no GPUs reserved yet";
pub(super) const LEAST_RUN: &str =
    "it will preempt other jobs once they have had their minimum run time";
pub(super) const NOT_WORTH: &str = "it cannot preempt other jobs yet, because it may run for \
                                    long; with a --time of up to 15 minutes, it could";
pub(super) const NEW_NODE: &str =
    "a temporary node may still join and run it, because a ticket for such nodes is valid";
pub(super) const NO_NODE: &str = "no node of the mesh fits it: add one, or cancel the job";
pub(super) const BORROWS: &str =
    "it is beyond a limit on GPUs, so it gets only those that are free";

pub(super) fn overdue() -> String {
    format!("it has waited for over {} days, so it goes first", OVERDUE_AFTER.as_secs() / 86_400)
}

pub(super) fn giving_way(jobs: &BTreeSet<JobId>) -> String {
    match (jobs.first(), jobs.len()) {
        (Some(job), 1) => format!("job {job} is being preempted for it"),
        (_, count) => format!("{count} jobs are being preempted for it"),
    }
}

/// Why the first job of the queue is ahead of another, unless the fair share decides that.
pub(super) fn behind(first: &Waiting, waiting: &Waiting, queue: &Queue) -> Option<String> {
    let [theirs, own] = [first, waiting].map(|it| queue.priority(it.user(), it.request.priority));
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

/// What keeps a request from nodes that could run it, first from those with free GPUs.
pub(super) fn obstacles(
    job: &Applicant<'_>,
    fleet: &[&Report],
    left: &GpusLeft<'_>,
) -> Option<String> {
    let terms = job.terms(job.is_preemptible);
    let found =
        fleet.iter().filter_map(|it| Some((it, terms.obstacle(it, &left.bookings, has_room)?)));
    let avoided = job.avoided.iter().map(|report| (report, Obstacle::FailedThere(report)));
    let mut found: Vec<_> = found.chain(avoided).collect();
    found.order_by_cached_key(|(report, _)| (!report.gpus.iter().any(has_room), &report.name));
    let told = found.iter().take(OBSTACLES_MAX).map(|(_, obstacle)| obstacle.to_string());
    job.why_alone.clone().into_iter().chain(told).reduce(|all, next| format!("{all}; {next}"))
}
