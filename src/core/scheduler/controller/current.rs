//! The state of the controller that lasts for one term: its queue, its grants and its answers.

use std::ops::RangeBounds;

use super::gpus_left::BackfillReservations;
use super::search::{Decisions, answer};
use super::walk::Walk;
use super::{ASK_TTL, Current, Fleet, Granted, Send, TOLD_MAX};
use crate::core::scheduler::placement::TakenGpus;
use crate::core::scheduler::queue::{GpuTime, Waiting};
use crate::model::control::{Message, ResourceRequest};
use crate::model::id::NodeId;
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::task::AttemptId;
use crate::model::terms::{Notice, Standing};
use crate::model::time::{Duration, Instant, earliest};

/// Shortest time between two reasons sent for one request.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// A standing is repeated this often, because a home forgets it when it hears nothing.
const STANDING_EVERY: Duration = Duration::from_secs(10);

impl Current {
    /// The waiting requests, first in line first.
    pub(super) fn walk<'a>(&'a self, fleet: &'a Fleet<'_>) -> Walk<'a> {
        Walk::new(&self.queue, self.queue.in_order(self.gpu_time(fleet), &self.favoured))
    }

    /// The GPU time that users have had, if it matters for the order of the queue.
    pub(super) fn gpu_time<'a>(&'a self, fleet: &'a Fleet<'_>) -> GpuTime<'a> {
        if !self.queue.is_shared() {
            return GpuTime::new();
        }
        let mut used = fleet.gpu_time(self.granted.values());
        for (user, secs) in self.unused.seconds() {
            let sum = used.entry(user).or_default();
            *sum = sum.saturating_add(secs);
        }
        used
    }

    /// Starts to search the queue, unless nothing waits or the term has not settled.
    pub(super) fn start_search(&mut self, now: Instant) -> Option<BackfillReservations> {
        if self.queue.is_empty() {
            self.favoured = Default::default();
            return None;
        }
        self.sweep_at.get_or_insert(now + ASK_TTL / 4);
        if self.settling.is_some() {
            return None;
        }
        (self.searched, self.search_at) = (now, None);
        self.overdue.choose(&self.queue, &mut self.favoured.overdue, now);
        Some(std::mem::take(&mut self.reservations).next())
    }

    /// Stores and sends what a search has decided.
    pub(super) fn apply(&mut self, decisions: Decisions, now: Instant, out: &mut Outbox<Send>) {
        (self.walked, self.reservations) = (decisions.walked, decisions.reservations);
        (self.favoured.protected, self.favoured.cleared) = (decisions.protected, decisions.cleared);
        for (granted, started) in decisions.granted {
            let grant = granted.grant.value();
            let in_a_row = &mut self.favoured.short_in_a_row;
            match self.queue.find(grant.attempt_id()).map(|it| it.request.is_short()) {
                _ if grant.gpus.is_empty() => {}
                Some(true) if !self.queue.has_only_short() => {
                    *in_a_row = in_a_row.saturating_add(1);
                }
                Some(_) => *in_a_row = 0,
                None => {}
            }
            if let Some(waiting) = self.queue.find(grant.attempt_id()) {
                self.overdue.note_start(waiting, now);
            }
            self.running.insert((grant.node, grant.attempt_id()), started);
            self.granted.insert(grant.attempt_id(), granted);
        }
        for (attempt, answer) in decisions.done {
            self.queue.remove(attempt);
            out.push(answer);
        }
        let overdue = self.favoured.overdue.take_if(|_| !decisions.serves_overdue);
        overdue
            .and_then(|it| self.queue.find(it))
            .into_iter()
            .for_each(|it| self.overdue.skip(it, now));
        for (task, user) in decisions.give_way {
            out.extend(self.running.ask(task, user, now));
        }
        self.tell(decisions.reasons, now, out);
        self.tell_standings(decisions.standings, now, out);
    }

    fn tell_standings(
        &mut self,
        new: Vec<(AttemptId, Standing)>,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        let mut before = std::mem::take(&mut self.standings);
        let mut tell = |attempt, standing| {
            let home = self.queue.find(attempt).map(|waiting| waiting.home);
            out.extend(home.map(|home| Send(home, Notice::Standing(standing).about(attempt))));
        };
        for (attempt, standing) in new {
            let told = match before.remove(&attempt) {
                Some((told, at)) if told == standing && now.since(at) < STANDING_EVERY => {
                    (told, at)
                }
                Some((told, at)) if now.since(at) < TELL_EVERY => {
                    self.tell_at = earliest([self.tell_at, Some(at + TELL_EVERY)]);
                    (told, at)
                }
                _ => {
                    tell(attempt, standing.clone());
                    (standing, now)
                }
            };
            self.standings.insert(attempt, told);
        }
        before.into_keys().for_each(|attempt| tell(attempt, Standing::default()));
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

    /// Answers a repeated request. Its home may have missed the last reason, or have been
    /// restarted.
    pub(super) fn tell_again(
        &self,
        attempt: AttemptId,
        from: NodeId,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        if let Some(Waiting { home, key, told: Some((reason, at)), .. }) = self.queue.find(attempt)
            && *home == from
            && now.since(*at) >= TELL_EVERY
        {
            out.push(Send(from, Message::Queued { attempt, key: *key, reason: reason.clone() }));
        }
    }

    /// Tells the homes of the first requests why they wait, if the reason changed, with a rate
    /// limit.
    fn tell(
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
