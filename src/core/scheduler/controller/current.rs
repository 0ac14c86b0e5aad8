//! The state of the controller that lasts for one term: its queue, its grants and its answers.

use std::ops::RangeBounds;

use super::gpus_left::GpusLeft;
use super::walk::Walk;
use super::{ASK_TTL, Current, Fleet, Granted, Send, TOLD_MAX};
use crate::core::scheduler::placement::TakenGpus;
use crate::core::scheduler::queue::{GpuTime, Waiting};
use crate::model::control::{Message, ResourceRequest};
use crate::model::id::NodeId;
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::task::AttemptId;
use crate::model::time::{Duration, Instant, earliest};

/// Shortest time between two reasons sent for one request.
const TELL_EVERY: Duration = Duration::from_secs(1);

impl Current {
    /// The waiting requests, first in line first.
    pub(super) fn walk<'a>(&'a self, fleet: &'a Fleet<'_>) -> Walk<'a> {
        let mut used = GpuTime::new();
        if self.queue.is_shared() {
            used = fleet.gpu_time(self.granted.values());
            for (user, secs) in self.unused.seconds() {
                let sum = used.entry(user).or_default();
                *sum = sum.saturating_add(secs);
            }
        }
        Walk::new(&self.queue, self.queue.in_order(used))
    }

    /// Starts to search the queue, unless nothing waits or the term has not settled.
    pub(super) fn start_search(&mut self, now: Instant) -> Option<GpusLeft> {
        if self.queue.is_empty() {
            return None;
        }
        self.sweep_at.get_or_insert(now + ASK_TTL / 4);
        if self.settling.is_some() {
            return None;
        }
        (self.searched, self.search_at) = (now, None);
        Some(GpusLeft {
            now,
            held: self.granted_gpus(),
            machines: self.granted.values().collect(),
            reservations: std::mem::take(&mut self.reservations).next(),
            exhausted: false,
        })
    }

    /// Stores new grants.
    pub(super) fn record(&mut self, granted: Vec<(AttemptId, Granted)>, now: Instant) {
        for (attempt, granted) in granted {
            let grant = granted.grant.value();
            for (gpu, seq) in &grant.gpus {
                self.granted_at.insert(grant.node, gpu, (*seq, now));
            }
            self.granted.insert(attempt, granted);
        }
    }

    /// What all open grants take.
    pub(super) fn granted_gpus(&self) -> TakenGpus {
        let mut gpus = TakenGpus::default();
        for granted in self.granted.values() {
            let grant = granted.grant.value();
            grant.gpus.iter().for_each(|(gpu, _)| gpus.take(grant.node, gpu, grant.share_bytes));
        }
        gpus
    }

    /// The answer to a repeated request: its grants again. `None` if one of them was refused or is
    /// no longer open.
    pub(super) fn grants_again(&self, request: &ResourceRequest) -> Option<Message> {
        let open = request.attempts().map(|attempt| self.granted.get(&attempt));
        let open: Vec<&Granted> = open.collect::<Option<_>>()?;
        let is_refused = |granted: &&Granted| {
            request.refused.iter().any(|(refused, _)| refused == granted.grant.value())
        };
        (!open.iter().any(is_refused)).then(|| answer(&open))
    }

    /// Whether one of the tasks of a request has the id of another home's job: a malicious node, or
    /// the same id drawn twice out of 2^60.
    pub(super) fn is_of_other_home(&self, request: &ResourceRequest, home: NodeId) -> bool {
        request.attempts().any(|attempt| {
            let granted = self.granted.get(&attempt).map(|held| held.grant.value().home);
            let waiting = self.queue.find(attempt).map(|waiting| waiting.home);
            granted.or(waiting).is_some_and(|known| known != home)
        })
    }

    /// Removes a home's requests and grants for these attempts.
    pub(super) fn withdraw(&mut self, attempts: impl RangeBounds<AttemptId> + Clone, home: NodeId) {
        self.queue.withdraw(attempts.clone(), home);
        self.granted.extract_if(attempts, |_, held| held.grant.value().home == home).for_each(drop);
    }

    /// Tells the homes of the first requests why they wait, if the reason changed, with a rate
    /// limit.
    pub(super) fn tell(
        &mut self,
        reasons: Vec<(AttemptId, WaitReason)>,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        for (rank, (attempt, reason)) in reasons.into_iter().enumerate() {
            let Some(Waiting { home, key, told, .. }) = self.queue.find(attempt) else {
                continue;
            };
            match told {
                Some((before, _)) if *before == reason => continue,
                Some(_) if rank >= TOLD_MAX => continue,
                Some((_, at)) if now.since(*at) < TELL_EVERY => {
                    self.tell_at = earliest([self.tell_at, Some(*at + TELL_EVERY)]);
                    continue;
                }
                _ => {}
            }
            out.push(Send(*home, Message::Queued { attempt, key: *key, reason: reason.clone() }));
            self.queue.tell(attempt, (reason, now));
        }
    }
}

/// Tells a home what its request gets.
pub(super) fn answer(granted: &[&Granted]) -> Message {
    match granted {
        [one] => Message::Granted(one.grant.clone()),
        all => Message::GrantedAll(all.iter().map(|granted| granted.grant.clone()).collect()),
    }
}
