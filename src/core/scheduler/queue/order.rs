//! The order of waiting requests: by [`Priority`](super::Priority), then by [`Tier`], then by how
//! much GPU time their groups and users have had, then first come, first served.
//!
//! Each GPU that a user holds, or has requested earlier, counts as an hour of GPU time. So GPUs are
//! shared at once, and the requests of two users who have had the same alternate.

use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;

use super::{GPU_SECS, GpuTime, Line, Queue, Requests, User, Waiting};
use crate::model::control::ResourceRequest;
use crate::model::id::OrderKey;
use crate::model::task::AttemptId;
use crate::model::terms::fair_share_cost;

/// After so many short jobs in a row have passed others, they wait for their turn until another
/// job has started.
const SHORT_IN_A_ROW: u32 = 32;

/// The kinds of requests, the first to be served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Tier {
    Protected,
    Short,
    Overdue,
    Usual,
}

impl Tier {
    pub(super) fn of(request: &ResourceRequest) -> Self {
        if request.is_short() { Self::Short } else { Self::Usual }
    }
}

/// What earlier decisions change in the order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::core::scheduler) struct Favoured {
    /// The requests for which tasks give way. They go before all priorities: a job with a higher
    /// one that took their place might have to give way to them in turn, without end.
    pub(in crate::core::scheduler) cleared: Vec<AttemptId>,
    /// Those requests, and the ones for which GPUs were kept empty, in their order.
    pub(in crate::core::scheduler) protected: Vec<AttemptId>,
    pub(in crate::core::scheduler) overdue: Option<AttemptId>,
    pub(in crate::core::scheduler) short_in_a_row: u32,
}

impl Favoured {
    pub(in crate::core::scheduler) fn iter(&self) -> impl Iterator<Item = AttemptId> {
        self.protected.iter().copied().chain(self.overdue)
    }

    fn rank(&self, attempt: AttemptId) -> Option<(Tier, u64)> {
        let is_overdue = self.overdue == Some(attempt);
        match self.protected.iter().position(|it| *it == attempt) {
            Some(_) if is_overdue => Some((Tier::Protected, 0)),
            Some(at) => Some((Tier::Protected, 1 + at as u64)),
            None => is_overdue.then_some((Tier::Overdue, 0)),
        }
    }
}

/// The lowest is served first. The attempt makes places unique if a faulty home reuses a key.
type QueuePosition = ((Tier, u64), u64, OrderKey, AttemptId);

type Rest<'a> = btree_map::Values<'a, (OrderKey, AttemptId), Waiting>;

/// All requests, first in line first.
pub(in crate::core::scheduler) struct InOrder<'a> {
    queue: &'a Queue,
    favoured: &'a Favoured,
    /// The lines with lower priorities.
    lines: Peekable<btree_map::Iter<'a, Line, Requests>>,
    /// The first request of each line with the present priority, and the rest of the line.
    first: BTreeMap<QueuePosition, (&'a Waiting, Rest<'a>)>,
    /// GPU time of the users and groups, including that for requests which came first.
    used: GpuTime<'a>,
}

impl Queue {
    /// All requests, first in line first. `used` is the GPU time that their users have had.
    pub(in crate::core::scheduler) fn in_order<'a>(
        &'a self,
        used: GpuTime<'a>,
        favoured: &'a Favoured,
    ) -> InOrder<'a> {
        let (lines, first) = (self.lines.iter().peekable(), BTreeMap::new());
        let mut order = InOrder { queue: self, favoured, lines, first, used: GpuTime::new() };
        used.into_iter().for_each(|(user, secs)| self.charge(&mut order.used, user, secs));
        for waiting in favoured.cleared.iter().filter_map(|attempt| self.find(*attempt)) {
            order.first.insert(order.place(waiting), (waiting, Rest::default()));
        }
        order
    }

    /// Adds to the sum of a user, and to that of the user's [account](Self::account).
    pub(in crate::core::scheduler) fn charge<'a>(
        &'a self,
        sums: &mut GpuTime<'a>,
        user: User<&'a str>,
        secs: u64,
    ) {
        let (account, _) = self.account(user);
        for payer in [user].into_iter().chain((account != user).then_some(account)) {
            let sum = sums.entry(payer).or_default();
            *sum = sum.saturating_add(secs);
        }
    }
}

impl<'a> InOrder<'a> {
    fn place(&self, waiting: &Waiting) -> QueuePosition {
        let attempt = waiting.request.attempt;
        let tier = match Tier::of(&waiting.request) {
            Tier::Short if self.favoured.short_in_a_row >= SHORT_IN_A_ROW => Tier::Usual,
            tier => tier,
        };
        let (account, share) = self.queue.account(waiting.user());
        let used = |payer| self.used.get(&payer).copied().unwrap_or(0);
        let rank = self.favoured.rank(attempt).unwrap_or_else(|| (tier, used(account) / share));
        let in_group = if account == waiting.user() { 0 } else { used(waiting.user()) };
        (rank, in_group, waiting.key, attempt)
    }

    fn enter(&mut self, mut line: Rest<'a>) {
        if let Some(waiting) = line.find(|it| self.favoured.rank(it.request.attempt).is_none()) {
            self.first.insert(self.place(waiting), (waiting, line));
        }
    }

    fn enter_next_priority(&mut self) -> Option<()> {
        let ((priority, ..), _) = *self.lines.peek()?;
        while let Some((_, line)) = self.lines.next_if(|((other, ..), _)| other == priority) {
            self.enter(line.values());
        }
        let (queue, favoured) = (self.queue, self.favoured);
        let uncleared = favoured.iter().filter(|it| !favoured.cleared.contains(it));
        for waiting in uncleared.filter_map(|attempt| queue.find(attempt)) {
            if queue.priority(waiting.user(), waiting.request.priority) == priority.0 {
                self.first.insert(self.place(waiting), (waiting, Rest::default()));
            }
        }
        Some(())
    }
}

impl<'a> Iterator for InOrder<'a> {
    type Item = &'a Waiting;

    fn next(&mut self) -> Option<&'a Waiting> {
        while self.first.is_empty() {
            self.enter_next_priority()?;
        }
        loop {
            let (before, (waiting, line)) = self.first.pop_first()?;
            // Another line of the same user or group may have had its turn.
            let place = self.place(waiting);
            if place != before {
                self.first.insert(place, (waiting, line));
                continue;
            }
            let secs = u64::from(waiting.request.gpus()) * GPU_SECS;
            let secs = fair_share_cost(secs, waiting.request.terms().is_preemptible());
            self.queue.charge(&mut self.used, waiting.user(), secs);
            self.enter(line);
            return Some(waiting);
        }
    }
}
