//! The leases whose tasks have agreed to give way.

use super::{LeaseRecord, Ledger};
use crate::model::mandate::Submitter;
use crate::model::report::LeaseState;
use crate::model::task::TaskId;
use crate::model::terms::LeaseTerms;

impl Ledger {
    /// The preemptible leases whose commands run.
    pub(crate) fn preemptible(&self) -> impl Iterator<Item = (&LeaseRecord, Submitter)> {
        let running = self.leases.values().filter(|lease| lease.state == LeaseState::Running);
        running.filter_map(|lease| {
            Some((&lease.record, lease.record.submitter.filter(|by| by.is_preemptible())?))
        })
    }

    /// The caller publishes the change.
    pub(crate) fn set_terms(&mut self, task: TaskId, terms: LeaseTerms) {
        if let Some(submitter) =
            self.leases.get_mut(&task).and_then(|it| it.record.submitter.as_mut())
        {
            submitter.terms = terms.into();
        }
    }
}
