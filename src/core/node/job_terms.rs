//! Describes a job of this home to the scheduler.

use crate::core::jobs::JobSpec;
use crate::core::scheduler::eligibility::JobTerms;
use crate::model::id::NodeId;

impl JobSpec {
    /// A job without an origin was submitted on its `home`.
    pub(crate) fn job_terms(&self, home: NodeId) -> JobTerms<'_> {
        JobTerms {
            user: (self.account_on(home), &self.owner),
            need: &self.need,
            nodes: self.gang.as_ref().map_or(1, |gang| gang.nodes as usize),
            time_limit_secs: self.task.as_ref().and_then(|task| Some(task.time_limit?.secs)),
            is_preemptible: self.is_preemptible(),
        }
    }
}
