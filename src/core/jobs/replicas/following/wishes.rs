//! Remembers the changes that users want until a write of the job's home has them.
//!
//! The home may be this node, and may be replaced at any time. So a wish is repeated to each new
//! home until then, and to none after that.

use super::Following;
use crate::core::jobs::Input as JobInput;
use crate::core::jobs::replicas::entry::Entry;
use crate::core::jobs::replicas::{Effect, Replicas};
use crate::model::following::Wish;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::time::Instant;

impl Following {
    /// Whether the other home of a job has yet to confirm a change.
    pub(in crate::core::jobs::replicas) fn has_wishes(&self, job: JobId) -> bool {
        let followed = self.jobs.get(&job);
        followed.is_some_and(|followed| followed.known.is_some() && !followed.wishes.is_empty())
    }

    /// Repeats the wishes to the jobs of this node, which has just become the home.
    pub(in crate::core::jobs::replicas) fn repeat_wishes(
        &self,
        job: JobId,
        out: &mut Outbox<Effect>,
    ) {
        let Some(followed) = self.jobs.get(&job) else { return };
        for (_, wish) in &followed.wishes {
            out.push(Effect::Tell(input_for(job, *wish)));
        }
    }

    /// Forgets the wishes that this home has stored, so that none undoes a change at a later home.
    pub(in crate::core::jobs::replicas) fn forget_stored(&mut self, job: JobId, entry: &Entry) {
        let Some(followed) = self.jobs.get_mut(&job) else { return };
        // A busy array may always have a next record.
        let stored = Wish::Hold(entry.record.held);
        followed.wishes.retain(|(_, wish)| entry.next.is_some() && *wish != stored);
    }

    /// Notes a wish. It replaces an equal one, and a hold or a release replaces any earlier one.
    pub(super) fn wish(&mut self, job: JobId, wish: Wish) {
        let wishes = &mut self.jobs.entry(job).or_default().wishes;
        let is_hold = |wish: &Wish| matches!(wish, Wish::Hold(_));
        wishes.retain(|(_, old)| *old != wish && !(is_hold(old) && is_hold(&wish)));
        self.wished += 1;
        wishes.push((self.wished, wish));
    }
}

impl Replicas {
    /// Notes a wish if the job has another home, or may get one before the change is written. The
    /// jobs of this node have already got the change.
    pub(in crate::core::jobs::replicas) fn on_wish(
        &mut self,
        job: JobId,
        wish: Wish,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let is_followed =
            self.following.jobs.get(&job).is_some_and(|followed| followed.known.is_some());
        // A server, too, may have been replaced while it was off, and not know that yet.
        if is_followed || self.entries.contains_key(&job) {
            self.following.wish(job, wish);
        }
        let is_idle = |entry: &Entry| !entry.is_busy() && !entry.record.state.is_ended();
        if is_followed {
            self.ask(job, now, out);
        } else if matches!(wish, Wish::Hold(_)) && self.entries.get(&job).is_some_and(is_idle) {
            // The wish changes nothing here. Only a write shows that no later home has the job.
            self.write_again(job, now, out);
        }
    }
}

/// The input with which the jobs of a home fulfil a wish.
pub(in crate::core::jobs::replicas) const fn input_for(job: JobId, wish: Wish) -> JobInput {
    match wish {
        Wish::Cancel { element: None, now } => JobInput::Cancel { job, now },
        Wish::Cancel { element: Some(index), now } => {
            JobInput::CancelElement { array: job, index, now }
        }
        Wish::Hold(held) => JobInput::Hold { job, held },
    }
}
