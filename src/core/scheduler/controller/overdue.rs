//! Keeps jobs from waiting for ever: the one that has waited longest, if that is very long, goes
//! before the others and gets GPUs reserved, however long those stay empty.
//!
//! Only one job is overdue at a time. In an overloaded mesh all jobs are old, and the queue would
//! otherwise fall back to the order of submission.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::core::scheduler::queue::{Class, Queue, Waiting};
use crate::model::task::AttemptId;
use crate::model::time::{Duration, Instant};

pub(super) const OVERDUE_AFTER: Duration = Duration::from_hours(36);

/// The choice visits every request.
const CHOOSE_EVERY: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Overdue {
    chosen_at: Instant,
    /// The requests that a reservation has not helped, for example because their node is down. They
    /// get another turn when no other one is overdue, and after some time.
    skipped: BTreeSet<Option<Class>>,
    forget_at: Instant,
}

impl Overdue {
    pub(super) fn choose(&mut self, queue: &Queue, chosen: &mut Option<AttemptId>, now: Instant) {
        if chosen.is_some() || now < self.chosen_at + CHOOSE_EVERY {
            return;
        }
        self.chosen_at = now;
        let old = queue.iter().filter(|it| queue.waited(it, now) >= OVERDUE_AFTER);
        let old = old.filter(|it| !self.skipped.contains(&it.class()));
        let oldest = old.min_by_key(|it| (Reverse(queue.waited(it, now)), it.key));
        *chosen = oldest.map(|it| it.request.attempt);
        if chosen.is_none() || now >= self.forget_at {
            self.skipped.clear();
            self.forget_at = now + OVERDUE_AFTER;
        }
    }

    pub(super) fn skip(&mut self, waiting: &Waiting) {
        self.skipped.insert(waiting.class());
    }
}
