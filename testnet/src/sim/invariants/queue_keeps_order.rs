//! The queue keeps its order across failovers: a job never gets a later place than it had, and it
//! is not served before a job with the same needs that has a higher priority, or before an earlier
//! one of the same user and priority. Only a job with a shorter time limit or a reservation
//! may pass, and preemptible jobs may pass and be passed. A job that does not fit all nodes, or
//! avoids some after a failure, may be passed. A job may be passed on temporary nodes, which
//! do not take all jobs.
//!
//! A run that joins others on their GPU may pass, within the limits of another rule.
//!
//! Which of two users comes first depends on what the controller knew about their GPU time. The
//! unit tests of the queue check that.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::node::Node;
use gpuvine::core::scheduler::queue::Waiting;
use gpuvine::model::grant::Grant;
use gpuvine::model::id::{JobId, NodeId, OrderKey, Term};
use gpuvine::model::platform::AvoidedNodes;
use gpuvine::model::request::Need;
use gpuvine::model::task::AttemptId;

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};
use crate::sim::platforms::Software;

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// The places that homes have stored.
    places: BTreeMap<JobId, OrderKey>,
    homes: BTreeMap<JobId, usize>,
    jobs: BTreeMap<JobId, Submitted>,
    granted: BTreeSet<(Term, AttemptId, NodeId)>,
    /// Attempts that a node has accepted. A request for one of them may still be in a queue.
    accepted: BTreeSet<AttemptId>,
    /// Attempts that a node has refused. They may not get the same GPUs again.
    refused: BTreeSet<AttemptId>,
    favoured: BTreeSet<AttemptId>,
    has_preemptible: bool,
    temporary: BTreeSet<NodeId>,
    stale: StaleMachines,
}

/// What a user has asked for.
#[derive(Debug)]
struct Submitted {
    /// The machine on which it was submitted. One home can have the jobs of several.
    machine: Option<usize>,
    need: Need,
    nodes: u32,
    priority: i8,
    /// The time limit; the highest number if there is none.
    limit_secs: u64,
    software: Option<Software>,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        match fact {
            Fact::OldDisk { machine } => {
                self.places.retain(|job, _| self.homes.get(job) != Some(machine));
            }
            Fact::JoinsTemporarily { node, .. } => _ = self.temporary.insert(*node),
            Fact::Accepted { lease, .. } => _ = self.accepted.insert(lease.task.attempt_id()),
            Fact::Submitted { temper, .. } if temper.shares && temper.grace_secs.is_none() => {}
            Fact::Submitted { job, need, temper, homes } if temper.grace_secs.is_none() => {
                let machine = homes.last().copied();
                let limit_secs = temper.limit_secs.unwrap_or(u64::MAX);
                let (need, nodes) = ((*need).clone(), temper.nodes);
                let priority = temper.priority;
                let software = temper.software;
                let submitted = Submitted { machine, need, nodes, priority, limit_secs, software };
                self.jobs.insert(*job, submitted);
            }
            // A cancelled job needs no place. Its home may store that with an earlier record.
            Fact::Synced { record, .. } if record.cancelled => {}
            // A submitter's copy may show a write that only one holder has got.
            Fact::Synced { record, .. } if record.copy_of.is_some() => {}
            Fact::Synced { machine, record } => {
                let job = record.spec.id;
                if self.homes.entry(job).or_insert(*machine) != machine {
                    // A copy of its home, which never gives it another place.
                    return Ok(());
                }
                let before = self.places.get(&job).copied();
                let is_later =
                    before.is_some_and(|before| record.key.is_none_or(|key| key > before));
                if is_later && !self.stale.include_home(job) {
                    let now = record.key;
                    return Err(format!("job {job} had place {before:?} but has {now:?}"));
                }
                if let Some(key) = record.key {
                    self.places.insert(job, key);
                }
            }
            Fact::Submitted { .. } => self.has_preemptible = true,
            Fact::Turn { node, .. } => {
                let refused = node.controller().queue().filter(|it| !it.request.refused.is_empty());
                self.refused.extend(refused.map(|waiting| waiting.request.attempt));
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
    /// Checks a new grant: no job that is still in the queue comes first.
    fn see_grant(&mut self, node: &Node, grant: &Grant) -> Result<(), String> {
        let attempt = grant.attempt_id();
        if !self.granted.insert((grant.term, attempt, grant.node)) {
            return Ok(());
        }
        let Some(mine) = self.jobs.get(&grant.job) else { return Ok(()) };
        if self.temporary.contains(&grant.node) || mine.nodes > 1 && !self.temporary.is_empty() {
            return Ok(());
        }
        let place =
            |job: &JobId, key: OrderKey| self.places.get(job).map_or(key, |at| key.min(*at));
        let my_place = place(&grant.job, grant.key);
        let is_first = |waiting: &&Waiting| {
            let attempt = waiting.request.attempt;
            let Some(theirs) = self.jobs.get(&attempt.job) else { return false };
            let is_earlier = waiting.home == grant.home
                && theirs.machine == mine.machine
                && theirs.priority == mine.priority
                && place(&attempt.job, waiting.key) < my_place;
            // A job for which others have given way goes before all priorities.
            let may_pass = theirs.priority == mine.priority || self.has_preemptible;
            let has_same_nodes = theirs
                .software
                .is_none_or(|software| software.is_stated && mine.software == Some(software));
            let avoided = waiting.request.submitter.map(|submitter| submitter.terms.avoided);
            (theirs.priority > mine.priority || is_earlier)
                && has_same_nodes
                && waiting.request.excluded.is_empty()
                && avoided.unwrap_or_default() == AvoidedNodes::default()
                && (theirs.nodes, &theirs.need) == (mine.nodes, &mine.need)
                && theirs.limit_secs <= mine.limit_secs
                && !(self.favoured.contains(&grant.attempt_id()) && may_pass)
                && !self.accepted.contains(&attempt)
                && !self.refused.contains(&attempt)
                // Otherwise its home did not know yet that it has an earlier place.
                && waiting.request.key.is_some()
        };
        if let Some(first) = node.controller().queue().find(is_first) {
            let (before, theirs) =
                (first.request.attempt, place(&first.request.attempt.job, first.key));
            let priority = mine.priority;
            return Err(format!(
                "{attempt} with priority {priority} at {my_place:?} is served before {before} with \
                 priority {} at {theirs:?}",
                self.jobs[&before.job].priority
            ));
        }
        Ok(())
    }
}
