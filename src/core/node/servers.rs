//! Servers that stop, are lost, or are replaced by a new node with their name.

use super::{Effect, Node, Turn};
use crate::core::jobs::{JobRecord, JobState};
use crate::model::id::NodeId;
use crate::model::outbox::Outbox;
use crate::model::time::{Duration, Instant, WallTime};

/// A node whose timers are so late has not been running.
const STALL: Duration = Duration::from_secs(2);

impl Node {
    /// A person says that a node is off and stays off. Returns false if it is up.
    #[doc(hidden)]
    pub fn declare_lost(
        &mut self,
        node: NodeId,
        was_cut_off: bool,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) -> bool {
        if node == self.me || self.membership.is_alive(node) {
            return false;
        }
        if was_cut_off {
            self.replicas.on_cut_off(node);
        }
        self.take_turn(now, at, out, |this, turn| {
            let mut effects = Outbox::new();
            this.replicas.on_lost(node, now, &mut effects);
            this.route_replicas(effects, turn);
            this.move_to_successors(turn);
        });
        true
    }

    pub(super) fn notice_stall(&mut self, now: Instant) {
        if self.membership.deadline().is_some_and(|at| at > Instant::ZERO && at + STALL < now) {
            self.replicas.on_stall(now);
        }
    }

    /// Tells the replicas whether a server takes new tasks.
    pub(super) fn follow_server(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        let report = self.directory.get(node).map(|entry| entry.report());
        if let Some(report) = report.filter(|it| it.can_stand_by() && self.may_run_tasks(node)) {
            let mut effects = Outbox::new();
            self.replicas.on_server(report, turn.now, &mut effects);
            self.route_replicas(effects, turn);
        }
    }

    /// The only living node with the name and user of the lost one that a waiting job is bound to.
    pub(super) fn successor(&self, record: &JobRecord, now: Instant) -> Option<NodeId> {
        let lost = record.spec.need.node.filter(|node| self.replicas.lost().contains(node))?;
        let name = self.node_ref(lost, now).name;
        let mut named = self.directory.alive().filter(|it| {
            it.name == name
                && it.node != lost
                && self.peer_rights.user(it.node) == self.peer_rights.user(lost)
        });
        let waits = matches!(record.state, JobState::Waiting { .. });
        named.next().filter(|_| waits && named.next().is_none()).map(|report| report.node)
    }

    /// Lets reinstalled machines run the jobs that have waited for them.
    pub(super) fn move_to_successors(&mut self, turn: &mut Turn<'_>) {
        if self.replicas.lost().is_empty() {
            return;
        }
        let moves =
            self.jobs.iter().filter_map(|it| Some((it.spec.id, self.successor(it, turn.now)?)));
        for (job, node) in moves.collect::<Vec<_>>() {
            if let Some(again) = self.jobs.rebind(job, node) {
                self.tell_jobs(again, turn);
            }
        }
    }
}
