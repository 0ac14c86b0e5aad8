//! What a report says about giving way: the terms of its leases, and who may use a lent node.

use super::{LeaseView, Report};
use crate::model::id::NodeId;
use crate::model::mandate::Submitter;
use crate::model::task::AttemptId;
use crate::model::terms::LeaseTerms;

/// Whose workstation a node is, and whether preemptible jobs of others may run there at present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loan<Name = String> {
    /// The user.
    pub owner: Name,
    /// Whether they may.
    pub is_open: bool,
}

impl LeaseView {
    pub(crate) fn terms(&self) -> LeaseTerms {
        self.submitter.map(Submitter::lease_terms).unwrap_or_default()
    }

    pub(crate) const fn attempt_id(&self) -> AttemptId {
        AttemptId { job: self.job, attempt: self.attempt }
    }
}

impl Report {
    /// Whether it is the workstation of somebody else. See [`Self::allows`] for the arguments.
    pub(crate) fn is_borrowed_by(&self, account_on: Option<NodeId>, user: &str) -> bool {
        let is_proven = account_on.is_none_or(|node| node == self.node);
        self.loan().is_some_and(|loan| !is_proven || loan.owner != user)
    }
}
