//! What a home asks the controller for.

use serde::{Deserialize, Serialize};

use super::cbor::is_default;
use super::gang::NODES_MAX;
use super::grant::{Grant, Refusal};
use super::id::{Incarnation, JobId, NodeId, OrderKey};
use super::mandate::Submitter;
use super::report::{GPUS_MAX, fits};
use super::request::{Need, PRIORITY_MAX};
use super::task::AttemptId;
use super::terms::{RequestTerms, SHORT};

/// A home's request for GPUs for one attempt. Idempotent: a new request replaces the old one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ResourceRequest {
    /// The attempt that needs them.
    #[serde(rename = "task")]
    pub attempt: AttemptId,
    /// What it needs.
    pub need: Need,
    /// The job's owner.
    pub owner: String,
    /// Its place in the queue, if it already has one.
    pub key: Option<OrderKey>,
    /// Requests with a higher priority come first; see [`PRIORITY_MAX`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i8,
    /// Seconds after which the task is ended, if it has a time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_secs: Option<u64>,
    /// Refused grants of this attempt, latest last, at most [`REFUSED_MAX`]. They tell the
    /// controller what its directory does not show yet.
    pub refused: Vec<(Grant, Refusal)>,
    /// Nodes, and their starts, that refused the job for good. At most [`EXCLUDED_MAX`].
    #[serde(rename = "barred", default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<(NodeId, Incarnation)>,
    /// If the job runs on several nodes: the ids of its other tasks. Each needs the same on a node
    /// of its own, and all get it together. Fewer than [`NODES_MAX`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<JobId>,
    /// Where the job was submitted, if that was not on its home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitter: Option<Submitter>,
}

impl ResourceRequest {
    pub(crate) fn terms(&self) -> RequestTerms {
        self.submitter.map(Submitter::request_terms).unwrap_or_default()
    }

    pub(crate) fn is_short(&self) -> bool {
        let runs = u64::from(self.terms().elements.max(1));
        self.time_limit_secs.is_some_and(|secs| secs.saturating_mul(runs) <= SHORT.as_secs())
    }

    /// Whether it is for a run that may join other runs on their GPUs.
    pub(crate) fn may_join(&self) -> bool {
        let need = &self.need;
        let has_fixed_gpus = need.takes_whole_gpus() && !need.exclusive && need.gpus_most.is_none();
        has_fixed_gpus
            && self.others.is_empty()
            && self.terms().run.is_some_and(super::sharing::Run::may_share)
    }

    /// The number of GPUs on all nodes.
    pub fn gpus(&self) -> u32 {
        self.need.gpus.saturating_mul(1 + self.others.len() as u32)
    }

    /// The attempts of all tasks that it is for, by rank.
    pub fn attempts(&self) -> impl Iterator<Item = AttemptId> {
        let others = self.others.iter().map(|job| AttemptId { job: *job, ..self.attempt });
        std::iter::once(self.attempt).chain(others)
    }

    /// Checks a request from another node, and removes what only its home needs. `None` if it is
    /// over the limits, so that the controller's queue stays bounded.
    pub fn checked(mut self) -> Option<Self> {
        for (grant, refusal) in &mut self.refused {
            if let Refusal::CannotStart { why, .. }
            | Refusal::CannotReach { why, .. }
            | Refusal::Unusable { why, .. } = refusal
            {
                why.clear();
            }
            let named = match refusal {
                Refusal::Taken { gpu }
                | Refusal::Unusable { gpu, .. }
                | Refusal::UnknownGpu { gpu } => Some(&*gpu),
                _ => None,
            };
            let mut gpus = grant.gpus.iter().map(|(gpu, _)| gpu).chain(named);
            if grant.gpus.len() > GPUS_MAX || gpus.any(|gpu| !fits(&gpu.0)) {
                return None;
            }
        }
        let is_small = fits(self.need.model.as_deref().unwrap_or_default())
            && fits(&self.owner)
            && (-PRIORITY_MAX..=PRIORITY_MAX).contains(&self.priority)
            && self.refused.len() <= REFUSED_MAX
            && self.excluded.len() <= EXCLUDED_MAX
            && self.others.len() < NODES_MAX as usize;
        is_small.then_some(self)
    }
}

/// Most nodes that can refuse a job for good before it fails.
pub const EXCLUDED_MAX: usize = 50;

/// Most refusals in one request.
pub const REFUSED_MAX: usize = 16;
