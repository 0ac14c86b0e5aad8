//! Text about reservations, interruptions and lent workstations.

use super::count;
use crate::core::node::snapshot::{JobReason, JobSnapshot, NodeRef};
use crate::model::report::Report;
use crate::model::terms::Standing;

fn standing(job: &JobSnapshot) -> Option<&Standing> {
    job.details().standing.as_deref()
}

pub(super) fn has_note(job: &JobSnapshot) -> bool {
    standing(job).is_some_and(|it| !it.note.is_empty())
}

/// Whether the note alone says why a job waits: the jobs ahead of it make no difference.
pub(super) fn lacks_nodes(job: &JobSnapshot) -> bool {
    has_note(job) && standing(job).is_some_and(|it| it.lacks_nodes)
}

/// Tells the user of a new job that no present node can run that job.
pub(crate) fn unfit_warning(job: &JobSnapshot) -> Option<String> {
    let is_unfit = matches!(job.reason, Some(JobReason::Busy { matching: 0, .. })) && has_note(job);
    if !is_unfit {
        return None;
    }
    super::job_reason(job).map(|why| format!("it waits: {why}"))
}

/// Why a job does not get GPUs that are free.
pub(super) fn behind(job: &JobSnapshot, ahead: u32) -> String {
    if lacks_nodes(job) || ahead == 0 && has_note(job) {
        "it cannot start yet".into()
    } else if ahead == 0 {
        "the free resources are not available to this job".into()
    } else {
        format!("GPUs are free, but {} ahead in the queue", count(ahead, "job is"))
    }
}

pub(super) fn reservation(job: &JobSnapshot, reserved: Option<&NodeRef>) -> String {
    // A node is also named if it only gets the job's data early.
    match reserved.filter(|_| standing(job).is_none_or(|it| !it.reserved.is_empty())) {
        // For one GPU the reservation tells nothing: the job gets the next free one.
        Some(node) if job.need.exclusive => format!("; {} is reserved for this job", node.name),
        Some(node) if job.need.gpus > 1 => {
            format!("; reserved for this job: {} on {}", job.need.gpus, node.name)
        }
        _ => String::new(),
    }
}

/// Which rules of the queue apply to a job, and how often it has given way.
pub(super) fn queue_notes(job: &JobSnapshot) -> impl Iterator<Item = String> {
    let is_told =
        matches!(job.reason, Some(JobReason::Drained { .. } | JobReason::DiskFull { .. }));
    let note = standing(job).map(|it| it.note.clone()).filter(|it| !it.is_empty() && !is_told);
    let all = job.details().interruptions;
    // The last one of a job is told with its attempt.
    let all = all.filter(|it| job.element.is_none() && (it.count > 1 || job.array.is_some()));
    let told = |number| match job.details().grace_secs {
        None if job.details().measures_share => format!("{} repeated alone", count(number, "run")),
        _ => count(number, "interruption"),
    };
    note.into_iter().chain(all.map(|it| told(it.count)))
}

pub(super) fn loan(report: &Report) -> Option<String> {
    report.loan().map(|loan| match loan.is_open {
        true => format!("lent by {} to preemptible jobs", loan.owner),
        false => format!("only for its owner {} at present", loan.owner),
    })
}
