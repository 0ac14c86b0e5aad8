//! Follows temporary nodes: notes which jobs depend on one, and when it is gone for good.
//!
//! Always true: a task on a temporary node that is gone ends, and no later attempt of its job
//! starts before its contact limit has passed.

use std::collections::BTreeMap;

use super::{Effect, Node, Turn};
use crate::core::jobs::{self, JobState};
use crate::core::mesh::reporting;
use crate::core::scheduler::controller;
use crate::model::control::Message;
use crate::model::id::{GpuUuid, NodeId};
use crate::model::outbox::Outbox;
use crate::model::report::{NodeState, Report};
use crate::model::signed::Signed;
use crate::model::task::TaskId;
use crate::model::temporary::{GONE_AFTER, RENEW_EVERY, TemporaryTickets};
use crate::model::time::{Duration, Instant, WallTime};

const LOOK_EVERY: Duration = Duration::from_secs(5);

/// A look that is so late shows that this machine has slept.
const SLEPT_AFTER: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// Set while this node knows of a temporary one.
    look_at: Option<Instant>,
    /// Since when the temporary nodes that jobs wait for have been silent.
    silent: BTreeMap<NodeId, Instant>,
}

impl Watch {
    pub(super) fn new(is_temporary: bool, now: Instant) -> Self {
        Self { look_at: is_temporary.then(|| now + LOOK_EVERY), ..Self::default() }
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.look_at
    }

    fn look_later(&mut self, now: Instant) {
        self.look_at.get_or_insert(now + LOOK_EVERY);
    }
}

impl Node {
    /// Whether a node may get tasks: it has the role `node`, or it is a temporary member.
    #[doc(hidden)]
    pub fn takes_tasks(&self, node: NodeId) -> bool {
        self.may_run_tasks(node) || self.is_temporary(node) && !self.peer_rights.is_stranger(node)
    }

    pub(crate) fn is_temporary(&self, node: NodeId) -> bool {
        self.directory.platforms().is_temporary(node)
    }

    /// Whether the node of a grant is temporary. Its link shows that before its report arrives.
    fn is_granted_as_temporary(&self, node: NodeId) -> bool {
        self.is_temporary(node) || self.peer_rights.lacks_roles(node)
    }

    /// Whether a node is temporary and has left. Nothing shows it or waits for it.
    pub(crate) fn has_left_for_good(&self, report: &Report) -> bool {
        report.state == NodeState::Leaving && self.is_temporary(report.node)
    }

    /// Whether a report would bring back a temporary node that all members forget.
    #[doc(hidden)]
    pub fn is_of_forgotten(&self, report: &Signed<Report>, at: WallTime) -> bool {
        let Report { node, state, .. } = *report.value();
        // The clock of a living node may be wrong.
        self.directory.get(node).is_none()
            && !self.membership.is_alive(node)
            && !self.neighbours.links().contains_key(&node)
            && report.stay().is_some_and(|stay| stay.has_expired(state, at))
    }

    /// Sets the tickets with which temporary nodes may join. Jobs that no node fits wait for those.
    #[doc(hidden)]
    pub fn set_temporary_tickets(
        &mut self,
        tickets: TemporaryTickets,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        if self.controller.set_tickets(tickets) {
            self.take_turn(now, at, out, |this, turn| {
                this.tell_controller(controller::Input::FleetChanged(this.me), turn);
            });
        }
    }

    /// This home has copied an ended task from its temporary node, with its output and its files.
    /// The caller reports the task's end afterwards.
    #[doc(hidden)]
    pub fn on_task_moved(
        &mut self,
        task: TaskId,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.take_turn(now, at, out, |this, turn| {
            let mut effects = Outbox::new();
            let gpus = this.gpus_of(task).unwrap_or_default();
            this.jobs.on_moved_here(task, gpus, (now, at), &mut effects);
            this.route_jobs(effects, turn);
        });
    }

    /// The id, the index and the model of each GPU of a running task.
    fn gpus_of(&self, task: TaskId) -> Option<Vec<(GpuUuid, u32, String)>> {
        let JobState::Running { place, .. } = &self.jobs.find(task.job)?.state else { return None };
        let report = self.directory.get(place.node)?.report();
        let gpus = place.gpus.iter().filter_map(|uuid| report.gpu(uuid));
        Some(gpus.map(|gpu| (gpu.uuid.clone(), gpu.index, gpu.model.clone())).collect())
    }

    /// A temporary node has a new report.
    pub(super) fn on_temporary_report(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.temporary.look_later(turn.now);
        if self.directory.get(node).is_some_and(|entry| self.has_left_for_good(entry.report())) {
            // Its streams close after this, and their jobs wait for it only from then on.
            self.temporary.look_at = Some(turn.now + Duration::from_secs(1));
        }
    }

    /// Writes into a job's record which of its nodes are temporary, before the job gets an input.
    pub(super) fn note_temporary(&mut self, input: &mut jobs::Input, now: Instant) {
        match input {
            jobs::Input::Submit(spec, _) => {
                let bound_to = spec.need.node.filter(|node| self.is_temporary(*node));
                spec.set_temporary_nodes(bound_to.into_iter().collect());
            }
            jobs::Input::Adopt(record) | jobs::Input::Recall(record)
                if record.has_temporary_nodes() =>
            {
                self.temporary.look_later(now);
            }
            // The jobs may still follow a controller that the election has replaced.
            jobs::Input::Received(from, message) if self.jobs.follows(*from) => {
                let grants = match &**message {
                    Message::Granted(grant) => std::slice::from_ref(grant),
                    Message::GrantedAll(grants) => grants,
                    _ => return,
                };
                let Some(first) = grants.first() else { return };
                let mut nodes: Vec<_> = grants.iter().map(|grant| grant.value().node).collect();
                nodes.retain(|node| self.is_granted_as_temporary(*node));
                self.jobs.set_temporary_nodes(first.value().attempt_id(), nodes);
            }
            _ => {}
        }
    }

    /// Lets the next report of a temporary node say that it is alive at this time.
    pub(super) fn renew_stay(&mut self, at: WallTime) {
        if let Some(stay) =
            self.reporting.platform.as_mut().and_then(|platform| platform.stay.as_mut())
        {
            stay.alive_at = at;
        }
    }

    pub(super) fn look_at_temporary(&mut self, turn: &mut Turn<'_>) {
        let due = self.temporary.look_at.take();
        let has_slept = due.is_some_and(|due| turn.now.since(due) >= SLEPT_AFTER);
        let is_offline = !self.report().stays_on() && self.neighbours.links().is_empty();
        if has_slept || is_offline {
            // The silence of others says nothing about them.
            self.temporary.silent.values_mut().for_each(|since| *since = turn.now);
        }
        self.note_late_temporary(turn);
        self.end_jobs_of_gone(turn);

        for node in self.directory.forget_temporary(turn.at) {
            self.on_forgotten(node, turn);
            self.membership.forget(node);
            self.remembered.forget(node);
            self.replicas.forget_temporary(node);
            turn.out.push(Effect::MeshChanged);
        }

        let own = self.reporting.platform.and_then(|platform| platform.stay);
        if own.is_some_and(|stay| {
            stay.alive_at.secs().abs_diff(turn.at.secs()) >= RENEW_EVERY.as_secs()
        }) {
            self.renew_stay(turn.at);
            self.tell_reporting(reporting::Input::Deadline, turn);
        }
        if self.directory.platforms().stays().next().is_some() || !self.temporary.silent.is_empty()
        {
            self.temporary.look_later(turn.now);
        }
    }

    /// A member has proven its rights. An offer reaches it only afterwards.
    pub(super) fn note_if_temporary(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        if self.peer_rights.lacks_roles(node) {
            self.note_late_temporary(turn);
            self.temporary.look_later(turn.now);
        }
    }

    /// Writes into the records the granted nodes that have turned out to be temporary.
    fn note_late_temporary(&mut self, turn: &mut Turn<'_>) {
        let mut unnoted = Vec::new();
        for (record, node) in self.jobs.waiting_for_nodes() {
            let is_granted = !matches!(record.state, JobState::Waiting { .. });
            let is_noted = record.spec.details().temporary_nodes.contains(&node);
            if is_granted && !is_noted && self.is_granted_as_temporary(node) {
                unnoted.push((record.spec.id, node));
            }
        }

        for awaited in unnoted {
            let mut effects = Outbox::new();
            self.jobs.add_temporary_node(awaited, (turn.now, turn.at), &mut effects);
            self.route_jobs(effects, turn);
        }
    }

    /// Ends the jobs that wait for a temporary node which has left, or has long been silent.
    fn end_jobs_of_gone(&mut self, turn: &mut Turn<'_>) {
        let before = std::mem::take(&mut self.temporary.silent);
        let mut ending = Vec::new();
        for (record, node) in self.jobs.waiting_for_nodes() {
            let entry = self.directory.get(node);
            let is_temporary = self.is_temporary(node)
                || before.contains_key(&node)
                || record.spec.details().temporary_nodes.contains(&node);
            let has_left = entry.is_some_and(|entry| self.has_left_for_good(entry.report()));
            if !is_temporary || !has_left && entry.is_some_and(|entry| entry.is_alive()) {
                continue;
            }

            let since = before.get(&node).copied().unwrap_or(turn.now);
            self.temporary.silent.insert(node, since);
            if has_left || turn.now.since(since) >= GONE_AFTER {
                ending.push((record.spec.id, node));
            }
        }

        for (job, node) in ending {
            let mut effects = Outbox::new();
            self.jobs.on_temporary_gone((job, node), (turn.now, turn.at), &mut effects);
            self.route_jobs(effects, turn);
        }
    }
}
