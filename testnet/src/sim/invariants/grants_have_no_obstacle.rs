//! A controller grants nothing on a node that it knows to be drained or taken back. Only
//! preemptible jobs get a lent node or a reserved GPU.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::node::Node;
use gpuvine::model::id::{GpuUuid, JobId, NodeId, Term};
use gpuvine::model::report::Report;
use gpuvine::model::task::AttemptId;
use gpuvine::model::time::Instant;

use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// The jobs that are not preemptible. The batches of arrays are not known before their grants.
    ordinary: BTreeSet<JobId>,
    reserved: BTreeMap<GpuUuid, Instant>,
    seen: BTreeSet<(Term, AttemptId, NodeId)>,
    /// What each controller knew after its last input. One input can bring a grant and a report.
    before: BTreeMap<usize, BTreeMap<NodeId, Closed>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Closed {
    ToOrdinaryJobs,
    ToAll,
}

fn closed(report: &Report) -> Option<(NodeId, Closed)> {
    if report.drained.is_some() || report.labels.contains_key("gpuvine.taken-back-by") {
        return Some((report.node, Closed::ToAll));
    }
    report.labels.contains_key("gpuvine.lent-by").then_some((report.node, Closed::ToOrdinaryJobs))
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Reserved { gpu, until } => _ = self.reserved.insert((*gpu).clone(), *until),
            Fact::Submitted { job, temper, .. } if temper.grace_secs.is_none() => {
                self.ordinary.insert(*job);
            }
            Fact::Turn { machine, node, now, .. } if node.controller().is_leading() => {
                return self.see_grants(*machine, node, *now);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Rule {
    fn see_grants(&mut self, machine: usize, node: &Node, now: Instant) -> Result<(), String> {
        let known: BTreeMap<_, _> = node.directory().alive().filter_map(closed).collect();
        let before = self.before.insert(machine, known.clone()).unwrap_or_default();
        for grant in node.controller().grants() {
            let attempt = grant.attempt_id();
            if !self.seen.insert((grant.term, attempt, grant.node)) {
                continue;
            }
            let is_reserved = grant.gpus.iter().any(|(gpu, _)| self.reserved.get(gpu) > Some(&now));
            let closed = known.get(&grant.node).min(before.get(&grant.node));
            if closed == Some(&Closed::ToAll)
                || self.ordinary.contains(&grant.job) && (closed.is_some() || is_reserved)
            {
                let name = &grant.node_name;
                return Err(format!("{attempt} gets {name}: {closed:?}, reserved: {is_reserved}"));
            }
        }
        Ok(())
    }
}
