//! One of two servers may confirm a cancellation alone, and then be declared lost. When that server
//! returns, it repeats the cancellation to the job's new home.
//!
//! A hold needs no such step: the new home holds the jobs whose last writes it may have missed.

use super::following::wishes::input_for;
use super::{Effect, JobRecord, Register, Replicas, Role, record};
use crate::model::following::{Message, WISHES_MAX, Wish};
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::replica::Replica;
use crate::model::time::Instant;

/// The number of a repeated cancellation. A submitter numbers its own wishes from 1.
const UNORDERED: u64 = 0;

/// How often cancellations are sent to a home that is up. Only a holder sees them arrive.
const TRIES_MAX: u32 = 120;

/// A job whose home this node was.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Replaced {
    /// The last record that this node has written.
    own: Box<JobRecord>,
    tries: u32,
}

impl Replicas {
    /// Keeps this node's record of a job, if the record of its partner lacks a cancellation.
    pub(super) fn note_successor(&mut self, job: JobId, successor: &Replica, now: Instant) {
        let me = self.first.node;
        if let Some(stored) = self.held.get(job).and_then(Register::replica)
            && stored.home == me
            && stored.secret == successor.secret
            && stored.holders.partners(me).any(|partner| partner == successor.home)
            && let Some(own) = record(stored)
            && !missed_cancellations(&own, successor).is_empty()
        {
            self.replaced.insert(job, Replaced { own, tries: 0 });
            self.look_later(now);
        }
    }

    /// Sends each new home the cancellations that its record lacks.
    pub(super) fn repeat_cancellations(&mut self, out: &mut Outbox<Effect>) {
        self.replaced.retain(|job, Replaced { own, tries }| {
            let Some(latest) = self.held.latest(*job) else { return false };
            let missed = missed_cancellations(own, latest);
            if !self.gone.contains_key(&latest.home) {
                *tries += 1;
                for wishes in missed.chunks(WISHES_MAX) {
                    let wishes = wishes.iter().map(|wish| (UNORDERED, *wish)).collect();
                    let message = Message::Ask { known: None, wishes, batches: 0 };
                    out.push(Effect::Following(latest.home, *job, latest.secret, message));
                }
            }
            !missed.is_empty() && *tries < TRIES_MAX
        });
    }

    /// Fulfils those of these wishes that a former home repeats.
    pub(super) fn on_old_cancellations(
        &self,
        job: JobId,
        secret: u64,
        wishes: &[(u64, Wish)],
        out: &mut Outbox<Effect>,
    ) {
        let entry = self.entries.get(&job);
        if !entry.is_some_and(|it| it.role == Role::Home && it.record.spec.secret == secret) {
            return;
        }

        for (number, wish) in wishes.iter().take(WISHES_MAX) {
            if *number == UNORDERED && matches!(wish, Wish::Cancel { .. }) {
                out.push(Effect::Tell(input_for(job, *wish)));
            }
        }
    }
}

fn missed_cancellations(own: &JobRecord, successor: &Replica) -> Vec<Wish> {
    let Some(later) = record(successor) else { return Vec::new() };
    let cancel = |element| Wish::Cancel { element, now: false };
    if later.cancelled || later.state.is_ended() {
        Vec::new()
    } else if own.cancelled {
        vec![cancel(None)]
    } else if own.spec.service().is_some() {
        // The new home may have given the index of a cancelled replica to one that serves.
        Vec::new()
    } else {
        own.elements_cancelled_only_here(&later).into_iter().map(Some).map(cancel).collect()
    }
}
