//! Keeps jobs from waiting for ever: the job that has waited longest, if that is over a week, goes
//! before the others. `backfill_reservations.rs` decides whether GPUs are kept empty for it.
//!
//! Only one job is overdue at a time, and the time behind the user's own jobs of the same size does
//! not count. A backlog would otherwise turn the fair share into the order of submission.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::core::scheduler::queue::{Class, Queue, User, Waiting};
use crate::model::id::OrderKey;
use crate::model::task::AttemptId;
use crate::model::time::{Duration, Instant};

pub(super) const OVERDUE_AFTER: Duration = Duration::from_hours(7 * 24);

/// The choice visits every request.
const CHOOSE_EVERY: Duration = Duration::from_mins(1);

/// The pause of a request that can get no reservation, for example because its node is down.
const TRY_AGAIN: Duration = Duration::from_hours(1);

/// A home can claim any wait, so the length of a turn has a limit.
const TURN_MAX: Duration = Duration::from_hours(30 * 24);

/// Most users and sizes whose last start is remembered.
const STARTS_MAX: usize = 4_096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Overdue {
    chosen_at: Instant,
    /// When the turn of the overdue request ends: a task that never ends must not keep the GPUs
    /// beside it empty for good. A turn is twice as long as the wait before it, so a later one
    /// outlasts the tasks that do end.
    turn_until: Instant,
    /// Until when requests get no turn.
    paused: BTreeMap<Option<Class>, Instant>,
    /// For each user and number of GPUs: the place of the job that has started last, and when.
    starts: BTreeMap<(User, u32), (OrderKey, Instant)>,
}

impl Overdue {
    pub(super) fn choose(&mut self, queue: &Queue, chosen: &mut Option<AttemptId>, now: Instant) {
        let ended = chosen.take_if(|_| now >= self.turn_until).and_then(|it| queue.find(it));
        self.paused.extend(ended.map(|it| (it.class(), now + OVERDUE_AFTER)));
        if chosen.is_some() || now < self.chosen_at + CHOOSE_EVERY {
            return;
        }
        self.chosen_at = now;
        self.paused.retain(|_, until| *until > now);
        self.starts.retain(|_, (_, at)| now.since(*at) < OVERDUE_AFTER);
        let old = queue.iter().filter(|it| queue.waited(it, now) >= OVERDUE_AFTER);
        let old = old.filter(|it| !self.paused.contains_key(&it.class()) && !self.has_moved_up(it));
        if let Some(oldest) = old.min_by_key(|it| (Reverse(queue.waited(it, now)), it.key)) {
            *chosen = Some(oldest.request.attempt);
            self.turn_until = now + TURN_MAX.min(2 * queue.waited(oldest, now));
        }
    }

    /// Whether this job or an earlier one of its user and size has started recently.
    fn has_moved_up(&self, waiting: &Waiting) -> bool {
        let last = self.starts.get(&(waiting.user.clone(), waiting.request.gpus()));
        last.is_some_and(|(key, _)| *key <= waiting.key)
    }

    pub(super) fn note_start(&mut self, waiting: &Waiting, now: Instant) {
        let size = (waiting.user.clone(), waiting.request.gpus());
        if self.starts.len() < STARTS_MAX || self.starts.contains_key(&size) {
            self.starts.insert(size, (waiting.key, now));
        }
    }

    pub(super) fn skip(&mut self, waiting: &Waiting, now: Instant) {
        self.paused.insert(waiting.class(), now + TRY_AGAIN);
    }
}
