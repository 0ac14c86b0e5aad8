//! A GPU is not refilled for ever while a job with a higher priority waits for it: a run may pass
//! that job only beside a run that has not passed it. So sharing delays the job by one run at most.
//!
//! The rule checks the waiting jobs that would take any one GPU.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::node::Node;
use gpuvine::core::scheduler::queue::Waiting;
use gpuvine::model::grant::Grant;
use gpuvine::model::id::{JobId, NodeId};
use gpuvine::model::report::{LeaseView, Report};
use gpuvine::model::request::Need;
use gpuvine::model::task::AttemptId;

use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// The priorities of the jobs that take any GPU, and do not share it.
    plain: BTreeMap<JobId, i8>,
    /// The highest priority of any job that shares.
    sharing_priority: Option<i8>,
    checked: BTreeSet<(AttemptId, NodeId)>,
    /// Each run with a job that it has passed.
    passed: BTreeSet<(AttemptId, JobId)>,
    favoured: BTreeSet<AttemptId>,
    /// Whether some GPUs are kept from some jobs.
    has_obstacles: bool,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Submitted { temper, .. } if temper.shares => {
                self.sharing_priority = self.sharing_priority.max(Some(temper.priority));
            }
            Fact::Submitted { job, need, temper, .. } => {
                let takes_any = **need == Need { gpus: 1, ..Need::default() }
                    && temper.nodes <= 1
                    && temper.software.is_none()
                    && temper.retries == 0;
                self.plain.extend(takes_any.then_some((*job, temper.priority)));
            }
            Fact::Reserved { .. } | Fact::JoinsTemporarily { .. } => self.has_obstacles = true,
            Fact::Turn { node, .. } if self.sharing_priority.is_some() && !self.has_obstacles => {
                self.favoured.extend(node.controller().favoured());
                for grant in node.controller().grants() {
                    self.see_grant(node, grant)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Rule {
    fn see_grant(&mut self, node: &Node, grant: &Grant) -> Result<(), String> {
        let run = grant.attempt_id();
        if !self.checked.insert((run, grant.node)) || self.favoured.contains(&run) {
            return Ok(());
        }
        let report = node.directory().get(grant.node).map(|entry| entry.report());
        let Some(report) = report.filter(|report| is_open_to_all(report)) else { return Ok(()) };
        let Some(gpu) = grant.gpus.first().and_then(|(uuid, _)| report.gpu(uuid)) else {
            return Ok(());
        };
        let is_measured =
            |lease: &LeaseView| lease.submitter.is_some_and(|it| it.terms.run.is_some());
        if !gpu.leases().any(is_measured) || gpu.on_request {
            return Ok(());
        }
        let is_ahead = |waiting: &&Waiting| {
            let request = &waiting.request;
            self.plain.get(&request.attempt.job).copied() > self.sharing_priority
                && request.key.is_some()
                && request.refused.is_empty()
                && request.excluded.is_empty()
        };
        let ahead: Vec<_> = node.controller().queue().filter(is_ahead).collect();
        for job in ahead.into_iter().map(|waiting| waiting.request.attempt.job) {
            let attempt = |lease: &LeaseView| AttemptId { job: lease.job, attempt: lease.attempt };
            if gpu.leases().all(|lease| self.passed.contains(&(attempt(lease), job))) {
                return Err(format!("{run} refills {} once more, while {job} waits", gpu.uuid));
            }
            self.passed.insert((run, job));
        }
        Ok(())
    }
}

/// A lent node, and one for certain users, name some users.
fn is_open_to_all(report: &Report) -> bool {
    report.allow_users.is_none() && report.labels.is_empty()
}
