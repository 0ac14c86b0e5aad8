//! Jobs on temporary nodes. An ended task moves to its home, which is its node from then on.

use super::{Effect, Entry, Jobs};
use crate::core::jobs::departure::Fate;
use crate::core::jobs::{JobRecord, JobState, Place};
use crate::model::id::{GpuUuid, JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::task::{AttemptId, TaskId};
use crate::model::time::{Instant, WallTime};

const BOUND_TO_GONE: &str = "its temporary node is gone: submit it again without --node";

impl Jobs {
    /// Notes the temporary nodes among those that an attempt is about to get.
    pub(crate) fn set_temporary_nodes(&mut self, attempt: AttemptId, nodes: Vec<NodeId>) {
        if self.waits(attempt)
            && let Some(entry) = self.jobs.get_mut(&attempt.job)
        {
            entry.record.spec.set_temporary_nodes(nodes);
        }
    }

    /// Stores that the node for which a job waits is temporary. A grant may arrive before its
    /// node is known, and after a restart nobody may know that node any more.
    pub(crate) fn add_temporary_node(
        &mut self,
        (job, node): (JobId, NodeId),
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.change((now, at), out, |this, out| {
            if let Some(entry) = this.jobs.get_mut(&job).filter(|entry| !entry.unconfirmed) {
                entry.record.spec.details_mut().temporary_nodes.push(node);
                out.push(Effect::Store(Box::new(entry.record.clone())));
            }
        });
    }

    /// The files of an ended task are on this node. If the home restarts or changes before it has
    /// recorded the outcome, the next one finds the task here.
    pub(crate) fn on_moved_here(
        &mut self,
        task: TaskId,
        gpus: Vec<(GpuUuid, u32, String)>,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.change((now, at), out, |this, out| {
            let me = this.me;
            let Some(entry) = this.entry(task).filter(|entry| !entry.unconfirmed) else { return };
            let JobState::Running { place, .. } = &mut entry.record.state else { return };
            let temporary = std::mem::replace(&mut place.node, me);
            if temporary == me {
                return;
            }

            if !entry.record.spec.details().temporary_nodes.contains(&temporary) {
                entry.record.spec.details_mut().temporary_nodes.push(temporary);
            }
            entry.record.spec.details_mut().temporary_gpus = gpus;
            entry.node_is_down = false;
            out.push(Effect::Store(Box::new(entry.record.clone())));
        });
    }

    /// The jobs of this home that cannot go on without a certain node, each with that node.
    pub(crate) fn waiting_for_nodes(&self) -> impl Iterator<Item = (&JobRecord, NodeId)> {
        let own = self.jobs.values().filter(|entry| entry.record.copy_of.is_none());
        own.filter_map(|entry| {
            let node = match entry.record.state {
                JobState::Waiting { .. } if entry.record.spec.is_part() => None,
                JobState::Waiting { .. } => entry.record.spec.need.node,
                _ => entry.awaited_node(),
            };
            Some((&entry.record, node?))
        })
    }

    /// The temporary node for which a job waits is gone for good.
    pub(crate) fn on_temporary_gone(
        &mut self,
        (job, node): (JobId, NodeId),
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let Some(record) = self.find(job) else { return };
        if matches!(record.state, JobState::Waiting { .. }) {
            let fate = Fate::Rejected(BOUND_TO_GONE.into());
            return self.apply_fate((job, fate), (now, at), out);
        }

        // Otherwise the job gets another node when the next attempt to reach this one fails.
        if self.may_be_alive(record.task())
            && let Some(entry) = self.jobs.get_mut(&job).filter(|entry| !entry.unconfirmed)
            && entry.gone_node.replace(node) != Some(node)
        {
            self.set_due(job, Some(Instant::ZERO));
        }
    }
}

impl Entry {
    /// The place at which a task has run, if its files have moved from there to this place.
    pub(super) fn moved_from(&self, place: &Place) -> Option<Place> {
        let node = self.record.node_that_ran(place);
        (node != place.node).then(|| Place { node, ..place.clone() })
    }
}

impl JobRecord {
    /// The node that has run the only task of this job, whose files are at this place.
    pub(in crate::core::jobs) fn node_that_ran(&self, place: &Place) -> NodeId {
        self.spec.details().temporary_nodes.first().copied().unwrap_or(place.node)
    }
}
