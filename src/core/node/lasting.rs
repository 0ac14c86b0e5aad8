//! Chooses the holders of an attached job that lasts (`core/jobs/machine/lasting.rs`).

use super::{Effect, Node};
use crate::core::jobs::replicas;
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::time::{Instant, WallTime};

impl Node {
    /// The nodes that would store the record of an attached job. `None` if it cannot get holders,
    /// or has some.
    #[doc(hidden)]
    pub fn holders_of_lasting(&self, job: JobId) -> Option<Vec<NodeId>> {
        let spec = &self.jobs.find(job).filter(|_| self.jobs.may_last(job))?.spec;
        let task = spec.task.as_ref()?;
        let is_copied = replicas::fits(task) && self.jobs.has_room_to_copy(&spec.owner, task);
        let holders = if is_copied { self.holders_of_new(spec) } else { vec![self.me] };
        // Without this check, a full disk of the only holder would stop a job that is going well.
        let is_full = |node: &NodeId| {
            self.directory.get(*node).is_some_and(|entry| entry.report().disk_full.is_some())
        };
        Some(if holders.iter().all(is_full) { vec![self.me] } else { holders })
    }

    /// See [`Jobs::begin_lasting`](crate::core::jobs::Jobs::begin_lasting).
    #[doc(hidden)]
    pub fn begin_lasting(
        &mut self,
        order: (JobId, Vec<NodeId>, bool),
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.take_turn(now, at, out, |this, turn| {
            let mut effects = Outbox::new();
            this.jobs.begin_lasting(order, (now, at), &mut effects);
            this.route_jobs(effects, turn);
        });
    }

    /// See [`Jobs::finish_lasting`](crate::core::jobs::Jobs::finish_lasting).
    #[doc(hidden)]
    pub fn finish_lasting(
        &mut self,
        job: JobId,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        self.take_turn(now, at, out, |this, turn| {
            let mut effects = Outbox::new();
            this.jobs.finish_lasting(job, (now, at), &mut effects);
            this.route_jobs(effects, turn);
        });
    }
}
