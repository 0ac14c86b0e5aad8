//! A home of two may confirm a cancellation alone, and then be declared lost. When that server
//! returns, it takes the job back from its successor in order to cancel the job again.
//!
//! A hold needs no such step: the successor holds the jobs whose last writes it may have missed.

use super::{Effect, JobRecord, Replicas, record};
use crate::core::jobs::register::Register;
use crate::model::following::Wish;
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::Replica;
use crate::model::time::Instant;

impl Replicas {
    /// The cancellations that this node has stored as the home, and that its partner's record lacks.
    pub(super) fn missed_cancellations(&self, job: JobId, successor: &Replica) -> Vec<Wish> {
        let me = self.first.node;
        let is_replaced = |own: &&Replica| {
            own.home == me && own.holders.partners(me).any(|partner| partner == successor.home)
        };
        let own = self.held.get(job).and_then(Register::replica).filter(is_replaced);
        let records = own.filter(|_| !successor.ended).and_then(record);
        let records = records.and_then(|own| Some((own, record(successor)?)));
        records.map_or_default(|(own, later)| cancelled_only_in(&own, &later))
    }

    /// Takes a job back after a write, if the stored record lacks these cancellations.
    pub(super) fn cancel_again(
        &mut self,
        job: JobId,
        missed: Vec<Wish>,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let stored = self.held.get(job).and_then(Register::replica);
        let successor =
            stored.filter(|stored| !missed.is_empty() && stored.home != self.first.node);
        let Some((home, record)) = successor.and_then(|it| Some((it.home, record(it)?))) else {
            return;
        };

        self.entries.remove(&job);
        self.read_register(record, now, out);
        self.insist(job, home, missed);
    }

    /// Lets this node's read of the register replace that home, if the home has missed something.
    pub(super) fn insist(&mut self, job: JobId, home: NodeId, missed: Vec<Wish>) {
        let Some(entry) = self.entries.get_mut(&job).filter(|_| !missed.is_empty()) else { return };
        entry.relieves = Some(home);
        for wish in missed {
            self.following.wish(job, wish);
        }
    }
}

fn cancelled_only_in(own: &JobRecord, later: &JobRecord) -> Vec<Wish> {
    let cancel = |element| Wish::Cancel { element, now: false };
    if later.cancelled {
        Vec::new()
    } else if own.cancelled {
        vec![cancel(None)]
    } else if own.spec.service().is_some() {
        // The successor may have given the index of a cancelled replica to one that serves.
        Vec::new()
    } else {
        own.elements_cancelled_only_here(later).into_iter().map(Some).map(cancel).collect()
    }
}
