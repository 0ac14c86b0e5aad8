//! Why a job of this home waits.

use super::{JobReason, NodeRef, NodeRefusal};
use crate::core::jobs::{Blocked, JobRecord, JobState};
use crate::core::node::Node;
use crate::core::scheduler::eligibility::{Bookings, Obstacle};
use crate::model::grant::Refusal;
use crate::model::id::{JobId, NodeId};
use crate::model::request::WaitReason;
use crate::model::terms::Standing;
use crate::model::time::Instant;

const AWAITS_SUCCESSOR: &str = "its node was expelled, so the job starts only when a new node has \
                                that name; otherwise cancel it";

impl Node {
    /// What applies to a waiting job besides its reason.
    pub(in crate::core::node) fn standing(&self, record: &JobRecord) -> Option<Box<Standing>> {
        let waits = matches!(record.state, JobState::Waiting { .. });
        if waits && self.awaits_successor(record) {
            return Some(Standing { note: AWAITS_SUCCESSOR.into(), ..Standing::default() }.into());
        }
        let mut standing = self.jobs.standing(record.spec.id)?;
        let next = self.waiting_batch(record.spec.id).unwrap_or(record);
        let fleet: Vec<_> =
            self.directory.alive().filter(|report| self.takes_tasks(report.node)).collect();
        let bookings = Bookings::new(self.user_rules(), self.controller.wall());
        match self.job_terms(&next.spec).obstacle_in_mesh(&fleet, &bookings) {
            None | Some(Obstacle::GpuLimit(_)) => {}
            Some(Obstacle::TimeCap(_)) => standing.exceeds_cap = next.earlier.is_empty(),
            Some(_) => standing.lacks_nodes = true,
        }
        Some(standing)
    }

    /// Whether a job waits, directly or not, for a job that is held or that no serving node fits.
    #[cfg(feature = "daemon")]
    pub(crate) fn awaits_stalled_job(&self, job: JobId) -> bool {
        let mut open = vec![job];
        let mut seen = std::collections::BTreeSet::from([job]);
        while let Some(next) = open.pop() {
            let own = self.jobs.find(next);
            let held = own.is_none().then(|| self.replicas.held_record(next)).flatten();
            let Some(record) = own.or(held.as_deref()) else { continue };
            if !matches!(record.state, JobState::Waiting { .. }) {
                continue;
            }
            let terms = self.job_terms(&record.spec);
            let mut serving = self.directory.alive().filter(|report| report.drained.is_none());
            if next != job && (record.held || !serving.any(|report| terms.fits(report))) {
                return true;
            }
            let awaited = record.spec.start.after.iter().map(|after| after.job);
            open.extend(awaited.filter(|job| seen.insert(*job)));
        }
        false
    }

    fn blocked_reason(&self, blocked: &Blocked) -> JobReason {
        match *blocked {
            Blocked::After(job) => {
                let name = self.jobs.find(job).map(|other| other.spec.name.clone());
                JobReason::After { job, name: name.unwrap_or_default() }
            }
            Blocked::Held => JobReason::Held,
            Blocked::NotBefore(at) => JobReason::NotBefore { at },
            Blocked::NotStored => JobReason::NotStored,
        }
    }

    /// Why a job or the next element of an array waits. `None` if it is about to be requested.
    pub(super) fn reason_to_wait(
        &self,
        record: &JobRecord,
        only_on: Option<NodeRef>,
        now: Instant,
    ) -> Option<JobReason> {
        let array = record.spec.id;
        let waiting = match self.waiting_batch(array) {
            None if self.has_running_batch(array) => {
                let limit = record.spec.array.as_ref()?.at_once?;
                return Some(JobReason::AtOnce { limit });
            }
            batch => batch.unwrap_or(record),
        };
        let JobState::Waiting { reason } = &waiting.state else { return None };
        let reason = self.wait_reason(waiting.spec.id, reason, only_on, now);
        // The controller has answered for the batches before.
        let has_started = record.progress.as_ref().is_some_and(|it| it.started.is_some());
        let is_next = has_started && !self.election.is_vacant();
        Some(reason).filter(|reason| !is_next || *reason != JobReason::NoController)
    }

    fn wait_reason(
        &self,
        job: JobId,
        why: &WaitReason,
        only_on: Option<NodeRef>,
        now: Instant,
    ) -> JobReason {
        let missing = self.missing_majority(job);
        if !missing.is_empty() {
            let nodes = missing.into_iter().map(|node| self.node_ref(node, now)).collect();
            return JobReason::NoMajority { nodes };
        }
        if let Some(blocked) = self.jobs.blocked(job) {
            return self.blocked_reason(blocked);
        }
        if let Some(reason) = only_on.and_then(|node| self.reason_of_closed(node)) {
            return reason;
        }
        match *why {
            WaitReason::Behind { user_limit: Some(limit), .. } => JobReason::UserLimit(limit),
            WaitReason::Behind { ahead, user_limit: None } => JobReason::Behind { ahead },
            WaitReason::Busy { matching, free, ahead, reserved } => {
                let reserved = reserved.map(|node| self.node_ref(node, now));
                JobReason::Busy { matching, free, ahead, reserved }
            }
            WaitReason::Full => JobReason::QueueFull,
            WaitReason::NoController => JobReason::NoController,
        }
    }

    /// Why the jobs that are bound to a node wait, if that node starts nothing.
    pub(in crate::core::node) fn reason_of_closed(&self, node: NodeRef) -> Option<JobReason> {
        let entry = self.directory.get(node.id)?;
        if !entry.is_alive() {
            return Some(JobReason::NodeDown { node });
        }
        match entry.report().drained.clone() {
            Some(why) => Some(JobReason::Drained { node, why }),
            None => self.disk_full(node.id).map(|why| JobReason::DiskFull { node, why }),
        }
    }

    /// The nodes that store a job's record and are gone, if the others cannot decide without them.
    fn missing_majority(&self, job: JobId) -> Vec<NodeId> {
        let job = self.jobs.stored_with(job);
        let Some(holders) = self.replicas.holders(job) else {
            return Vec::new();
        };
        let is_alive =
            |node: &NodeId| self.directory.get(*node).is_some_and(|entry| entry.is_alive());
        let is_alone = holders.nodes.len() == 2 && self.replicas.is_home(job);
        if is_alone || holders.agree(is_alive) || self.replicas.has_lost_majority(job) {
            return Vec::new();
        }
        holders.all().filter(|node| !is_alive(node)).collect()
    }

    pub(super) fn refusals(&self, job: JobId, now: Instant) -> Vec<NodeRefusal> {
        let refusals = self.jobs.refusals(job).map(|(node, refusal)| {
            let full = self.disk_full(node).filter(|_| refusal == Refusal::NotServing);
            let full = full.map(|why| Refusal::CannotStart { why, elsewhere: true });
            NodeRefusal { node: self.node_ref(node, now), refusal: full.unwrap_or(refusal) }
        });
        refusals.collect()
    }

    /// Set if the node's disk is full.
    fn disk_full(&self, node: NodeId) -> Option<String> {
        self.directory.get(node)?.report().disk_full.clone()
    }
}
