//! Sends requests to the controller: the first waiting jobs when the controller changes, and each
//! again until it is answered. Handles the answers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, Entry, Jobs, REQUEST};
use crate::core::jobs::{JobRecord, JobState, Rejection};
use crate::model::compat::messages::LaterMessage;
use crate::model::control::{Message, PRESENT_REQUESTS_MAX, ResourceRequest};
use crate::model::grant::Grant;
use crate::model::id::{JobId, Leadership, NodeId};
use crate::model::mandate::Submitter;
use crate::model::order::Order as _;
use crate::model::outbox::Outbox;
use crate::model::renewal::Renewal;
use crate::model::request::WaitReason;
use crate::model::signed::Signed;
use crate::model::terms::{Notice, RequestTerms};
use crate::model::time::{Duration, Instant, WallTime};

/// How many requests a new controller gets at once in any case, if the others follow in pages.
const FRONT: usize = 64;
/// The time between two requests that a new controller gets one by one. If thousands are sent at
/// once, most are dropped.
const PRESENT_EVERY: Duration = Duration::from_millis(2);

/// The tries that these requests count as, so that they are repeated after the longest wait. A
/// controller that falls behind would otherwise get more and more of them, and seem dead.
const PRESENT_TRIES: u32 = 4;

impl Jobs {
    pub(super) fn on_controller(
        &mut self,
        leadership: Option<Leadership>,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        self.controller = leadership;
        let (front, rest) = self.front_and_rest();
        // The others keep their reasons: each change would be a message to a submitter.
        for job in &front {
            let Some(entry) = self.jobs.get_mut(job) else { continue };
            (entry.tries, entry.standing) = (0, None);
            entry.record.state = JobState::Waiting { reason: WaitReason::NoController };
            out.push(Effect::Changed(*job));
        }
        if leadership.is_some() {
            return self.present((front, rest), now, out);
        }
        front.into_iter().chain(rest).for_each(|job| self.set_due(job, None));
        self.round.restart(Vec::new(), now);
    }

    pub(super) fn waiting(&self) -> Vec<JobId> {
        let jobs = self.jobs.iter().filter(|(_, entry)| entry.is_requesting());
        jobs.map(|(job, _)| *job).collect()
    }

    /// The waiting jobs, those first that a controller would serve first. Their owners take turns.
    fn waiting_in_order(&self) -> Vec<&JobRecord> {
        let waiting = self.jobs.values().filter(|entry| entry.is_requesting());
        let mut records: Vec<_> = waiting.map(|entry| &entry.record).collect();
        records.order_by_cached_key(|job| {
            (Reverse(job.spec.priority), job.key.is_none(), job.key, job.spec.submitted)
        });
        let mut ahead = BTreeMap::<&str, usize>::new();
        let mut turns = Vec::new();
        for record in records {
            let turn = ahead.entry(&record.spec.owner).or_default();
            turns.push((*turn, record));
            *turn += 1;
        }
        turns.order_by_key(|(turn, _)| *turn);
        turns.into_iter().map(|(_, record)| record).collect()
    }

    /// The waiting jobs that a new controller needs for its first decisions, and the others. It
    /// needs the first of each class, because that one may fit where those ahead of it do not.
    pub(super) fn front_and_rest(&self) -> (Vec<JobId>, Vec<JobId>) {
        let (mut front, mut rest, mut classes) = (Vec::new(), Vec::new(), BTreeSet::new());
        for JobRecord { spec, key, .. } in self.waiting_in_order() {
            let limit = spec.task.as_ref().and_then(|task| task.time_limit).map(|it| it.secs);
            let terms = (limit, spec.is_preemptible(), spec.details().all_requirements());
            let class = (&spec.owner, spec.origin, &spec.need, terms);
            let is_needed =
                classes.insert(class) || front.len() < FRONT || key.is_none() || !self.uses_pages;
            match is_needed && front.len() < PRESENT_REQUESTS_MAX {
                true => front.push(spec.id),
                false => rest.push(spec.id),
            }
        }
        (front, rest)
    }

    /// Sends the front of the waiting requests to the controller, and the rest soon.
    pub(super) fn present(
        &mut self,
        (front, rest): (Vec<JobId>, Vec<JobId>),
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let (mut requests, first_of_rest) = (Vec::new(), front.len() as u32);
        for job in front {
            let Some(entry) = self.jobs.get_mut(&job) else { continue };
            entry.first_request.get_or_insert(now);
            // A controller that cannot read one of these would ignore all.
            if entry.record.spec.need.is_unknown_to_earlier_versions() {
                self.request(job, now, out);
            } else {
                requests.push(entry.request(self.me, now));
                self.set_due(job, Some(now + REQUEST.wait(0)));
            }
        }
        let (mut paged, mut due) = (Vec::new(), now);
        for (ahead, job) in (first_of_rest..).zip(rest) {
            let Some(entry) = self.jobs.get_mut(&job) else { continue };
            if self.uses_pages && entry.only_waits() {
                entry.first_request.get_or_insert(now);
                if is_unanswered(&entry.record.state) {
                    // The controller gives a request from a page no reason until it is near the
                    // front.
                    let reason = WaitReason::Behind { ahead, user_limit: None };
                    entry.record.state = JobState::Waiting { reason };
                    out.push(Effect::Changed(job));
                }
                paged.push(job);
                self.set_due(job, None);
            } else {
                (entry.tries, due) = (PRESENT_TRIES, due + PRESENT_EVERY);
                self.set_due(job, Some(due));
            }
        }
        self.round.restart(paged, now);
        out.push(Effect::Present(requests));
    }

    /// Sends the request of a waiting job, and schedules its repetition.
    pub(super) fn request(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let Some(entry) = self.jobs.get_mut(&job).filter(|it| !it.awaits_home) else { return };
        if entry.record.spec.array.is_some() {
            self.fill(job, now, out);
            return;
        }
        if self.controller.is_none() {
            return;
        }
        entry.first_request.get_or_insert(now);
        if !entry.avoided().is_empty() {
            entry.avoids_since.get_or_insert(now);
        }
        entry.expire_standing(now, out);
        let answered = !is_unanswered(&entry.record.state);
        out.push(Effect::Control(Message::Request(entry.request(self.me, now))));
        let wait = REQUEST.wait(entry.tries);
        entry.tries = entry.tries.saturating_add(1);
        match answered {
            true => self.renew_later(job, now),
            false => self.set_due(job, Some(now + wait)),
        }
    }

    /// Whether a node is the controller whose answers count.
    pub(crate) fn follows(&self, node: NodeId) -> bool {
        self.controller.is_some_and(|leadership| leadership.controller == node)
    }

    pub(super) fn on_received(
        &mut self,
        from: NodeId,
        message: Message,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        if !self.follows(from) {
            return;
        }
        match message.later() {
            Some(LaterMessage::Notice(attempt, Notice::Standing(standing))) => {
                return self.on_standing(attempt, standing, (now, at), out);
            }
            Some(LaterMessage::Renewal(Renewal::Missing(number, missing))) => {
                return self.on_renewed(*number, missing, now);
            }
            _ => {}
        }
        match message {
            Message::Forbidden { attempt } if self.waits(attempt) => {
                self.reject(attempt.job, Rejection::MayNotSubmit, at, out);
            }
            Message::Granted(grant) if self.needs_several(&grant) => {
                // A controller of an earlier version ignores that the job needs several nodes.
                let attempt = grant.value().attempt_id();
                out.push(Effect::Control(Message::Withdraw { attempt }));
            }
            Message::Granted(grant) => self.on_granted(grant, now, out),
            Message::GrantedAll(grants) => self.on_granted_all(grants, now, out),
            Message::NoNodeLeft { attempt } if self.waits(attempt) => {
                self.reject_excluded(attempt.job, at, out);
            }
            Message::Infeasible { attempt, best } if self.waits(attempt) => {
                self.reject(attempt.job, Rejection::Infeasible { best }, at, out);
            }
            Message::Queued { attempt, key, reason } if self.waits(attempt) => {
                let Some(entry) = self.jobs.get_mut(&attempt.job) else { return };
                // Several controllers may have assigned a place: the earliest counts.
                let stamped = entry.record.key.is_none_or(|known| key < known);
                if stamped {
                    entry.record.key = Some(key);
                }
                let state = JobState::Waiting { reason };
                let before = std::mem::replace(&mut entry.record.state, state);
                if stamped {
                    out.push(Effect::Store(Box::new(entry.record.clone())));
                }
                out.push(Effect::Changed(attempt.job));
                // Do not postpone the next repetition: the controller drops requests that are not
                // repeated.
                if is_unanswered(&before) {
                    self.renew_later(attempt.job, now);
                }
            }
            Message::Full { attempt } if self.waits(attempt) => {
                let Some(entry) = self.jobs.get_mut(&attempt.job) else { return };
                entry.record.state = JobState::Waiting { reason: WaitReason::Full };
                out.push(Effect::Changed(attempt.job));
                if !self.due.has(attempt.job) {
                    self.renew_later(attempt.job, now);
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_granted(
        &mut self,
        grant: Signed<Grant>,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let value = grant.value();
        let attempt = value.attempt_id();
        if value.home != self.me {
            return;
        }
        let Some(entry) =
            self.jobs.get_mut(&attempt.job).filter(|entry| entry.record.attempt == attempt)
        else {
            // The job no longer needs the grant: release its GPUs.
            out.push(Effect::Control(Message::Withdraw { attempt }));
            return;
        };
        match &entry.record.state {
            JobState::Waiting { .. }
                if entry.blocked.is_none() && entry.record.copy_of.is_none() =>
            {
                entry.record.state = JobState::Starting { grant: value.clone() };
                entry.record.key.get_or_insert(value.key);
                (entry.tries, entry.confirmed_at) = (0, now);
                entry.forget_attempt();
                // Stored before the offer is sent, so that a restarted daemon knows which node to
                // ask.
                out.push(Effect::Store(Box::new(entry.record.clone())));
                out.push(Effect::Changed(attempt.job));
                out.push(Effect::Offer { task: attempt.task(0), grant });
                self.set_due(attempt.job, None);
            }
            // The same grant again: it is already being offered.
            JobState::Starting { grant: held } if held == value => {}
            // The answer to an outdated request: release its GPUs.
            _ => out.push(Effect::Control(Message::Withdraw { attempt })),
        }
    }
}

impl Entry {
    /// Forgets what was known of the task of the attempt before.
    pub(super) fn forget_attempt(&mut self) {
        (self.asked, self.preparing, self.standing) = (None, None, None);
        (self.checked, self.to_check) = Default::default();
        (self.offer_unanswered, self.awaits_question, self.node_is_down) = (false, false, false);
    }

    /// What the controller has to know about the job.
    pub(super) fn request(&self, me: NodeId, now: Instant) -> ResourceRequest {
        let spec = &self.record.spec;
        let checked = if self.to_check.is_empty() { self.checked } else { Default::default() };
        let terms = self.record.terms(now.since(self.first_request.unwrap_or(now)), checked);
        let terms = RequestTerms { avoided: self.avoided_at(now), ..terms }.into();
        let submitter = spec.submitter().unwrap_or_else(|| Submitter::new(me, spec.in_mesh));
        let limit = spec.task.as_ref().and_then(|task| task.time_limit);
        ResourceRequest {
            attempt: self.record.attempt,
            need: spec.need.clone(),
            owner: spec.owner.clone(),
            key: self.record.key,
            priority: spec.priority,
            time_limit_secs: limit.map(|limit| limit.secs),
            refused: self.refused.iter().map(|(it, why, _)| (it.clone(), why.clone())).collect(),
            excluded: self.excluded.clone(),
            others: spec.other_tasks().collect(),
            submitter: Some(Submitter { terms, ..submitter }).filter(|it| it.adds_to(me)),
        }
    }
}

/// Whether the controller has not answered the job's request yet.
pub(super) fn is_unanswered(state: &JobState) -> bool {
    matches!(state, JobState::Waiting { reason: WaitReason::NoController })
}
