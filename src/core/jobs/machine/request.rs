//! Sends requests to the controller: all waiting jobs when the controller changes, then each again
//! until it is answered. Handles the answers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Effect, Entry, Jobs, REQUEST};
use crate::core::jobs::{JobRecord, JobState, Rejection};
use crate::model::control::{Message, PRESENT_REQUESTS_MAX, ResourceRequest};
use crate::model::grant::Grant;
use crate::model::id::{JobId, Leadership, NodeId};
use crate::model::mandate::Submitter;
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::signed::Signed;
use crate::model::terms::Notice;
use crate::model::time::{Duration, Instant, WallTime};

/// The time between two requests that do not fit into the first message to a new controller. If
/// thousands are sent at once, most are dropped. This is about the pace at which a full home
/// repeats its requests anyway.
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
        for job in self.waiting() {
            let Some(entry) = self.jobs.get_mut(&job) else { continue };
            (entry.tries, entry.standing) = (0, None);
            entry.record.state = JobState::Waiting { reason: WaitReason::NoController };
            out.push(Effect::Changed(job));
            if leadership.is_none() {
                self.set_due(job, None);
            }
        }
        self.present(now, out);
    }

    fn waiting(&self) -> Vec<JobId> {
        let jobs = self.jobs.iter().filter(|(_, entry)| entry.is_requesting());
        jobs.map(|(job, _)| *job).collect()
    }

    /// The waiting jobs, those first that a controller would serve first. Their owners take turns.
    fn waiting_in_order(&self) -> Vec<JobId> {
        let waiting = self.jobs.values().filter(|entry| entry.is_requesting());
        let mut records: Vec<_> = waiting.map(|entry| &entry.record).collect();
        records.sort_by_key(|it| {
            (Reverse(it.spec.priority), it.key.is_none(), it.key, it.spec.submitted)
        });
        let mut ahead = BTreeMap::<&str, usize>::new();
        let mut turns = Vec::new();
        for JobRecord { spec, .. } in records {
            let turn = ahead.entry(&spec.owner).or_default();
            turns.push((*turn, spec.id));
            *turn += 1;
        }
        turns.sort_by_key(|(turn, _)| *turn);
        turns.into_iter().map(|(_, job)| job).collect()
    }

    /// Sends the first waiting requests to the controller, and the others soon.
    pub(super) fn present(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        if self.controller.is_none() {
            return;
        }
        let (mut requests, mut waiting) = (Vec::new(), self.waiting_in_order().into_iter());
        for job in waiting.by_ref().take(PRESENT_REQUESTS_MAX) {
            let Some(entry) = self.jobs.get(&job) else { continue };
            // A controller that cannot read one of these would ignore all.
            if entry.record.spec.need.is_unknown_to_earlier_versions() {
                self.request(job, now, out);
            } else {
                requests.push(entry.request(self.me, now));
                self.set_due(job, Some(now + REQUEST.wait(0)));
            }
        }
        for (number, job) in (1..).zip(waiting) {
            self.jobs.entry(job).and_modify(|entry| entry.tries = PRESENT_TRIES);
            self.set_due(job, Some(now + PRESENT_EVERY * number));
        }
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
        entry.expire_standing(now, out);
        let answered = !is_unanswered(&entry.record.state);
        out.push(Effect::Control(Message::Request(entry.request(self.me, now))));
        let wait = if answered { REQUEST.longest() } else { REQUEST.wait(entry.tries) };
        entry.tries = entry.tries.saturating_add(1);
        self.set_due(job, Some(now + wait));
    }

    pub(super) fn on_received(
        &mut self,
        from: NodeId,
        message: Message,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        // Ignore everybody except the present controller.
        if self.controller.is_none_or(|leadership| leadership.controller != from) {
            return;
        }
        if let Some((attempt, Notice::Standing(standing))) = Notice::find(&message) {
            return self.on_standing(attempt, standing, (now, at), out);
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
                    self.set_due(attempt.job, Some(now + REQUEST.longest()));
                }
            }
            Message::Full { attempt } if self.waits(attempt) => {
                let Some(entry) = self.jobs.get_mut(&attempt.job) else { return };
                entry.record.state = JobState::Waiting { reason: WaitReason::Full };
                out.push(Effect::Changed(attempt.job));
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
        (self.offer_unanswered, self.awaits_question, self.node_is_down) = (false, false, false);
    }

    /// What the controller has to know about the job.
    pub(super) fn request(&self, me: NodeId, now: Instant) -> ResourceRequest {
        let spec = &self.record.spec;
        let terms = self.record.terms(now.since(self.first_request.unwrap_or(now)));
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
