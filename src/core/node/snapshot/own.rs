//! The jobs for which this node acts as the home. No two nodes have the same one, except for a
//! moment after a takeover.

use super::JobStatus;
use crate::core::jobs::{JobRecord, JobState};
use crate::core::node::Node;
use crate::model::time::WallTime;

/// What metrics need of a job. Much cheaper than a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnJob<'a> {
    pub(crate) owner: &'a str,
    pub(crate) state: JobStatus,
    /// Since when it waits, if it only waits for GPUs.
    pub(crate) waits_since: Option<WallTime>,
    pub(crate) has_pending_notification: bool,
}

impl Node {
    /// The jobs of this home, without copies of those of other homes.
    pub(crate) fn own_jobs(&self) -> impl Iterator<Item = OwnJob<'_>> {
        self.jobs.iter().filter(|record| self.is_home_of(record)).map(|record| {
            let state = self.status_of_job(record);
            let is_queued = state == JobStatus::Waiting
                && record.spec.service().is_none()
                && self.jobs.blocked(record.spec.id).is_none();
            let restarted = record.earlier.last().map(|attempt| attempt.at);
            let later = record.spec.start.begin.into_iter().chain(restarted);
            OwnJob {
                owner: &record.spec.owner,
                state,
                waits_since: is_queued.then(|| later.fold(record.spec.submitted, Ord::max)),
                has_pending_notification: record.due_notification().is_some(),
            }
        })
    }

    fn status_of_job(&self, record: &JobRecord) -> JobStatus {
        match &record.state {
            JobState::Ended { outcome, .. } => JobStatus::at_end(outcome, record.cancelled),
            JobState::Rejected { .. } if record.cancelled => JobStatus::Cancelled,
            JobState::Rejected { .. } => JobStatus::Rejected,
            JobState::Running { .. } => JobStatus::Running,
            JobState::Starting { .. } => JobStatus::Starting,
            JobState::Waiting { .. } if self.is_under_way(record) => JobStatus::Running,
            JobState::Waiting { .. } => JobStatus::Waiting,
        }
    }
}
