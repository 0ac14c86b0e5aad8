//! Follows tasks on their nodes, and handles cancellation.

use std::ops::Range;

use super::{ATTEMPTS_MAX, AVOIDED, Effect, Entry, Jobs, REFUSED, REQUEST};
use crate::core::jobs::{EarlierAttempt, JobState, Place, Rejection};
use crate::model::backoff::Backoff;
use crate::model::control::{EXCLUDED_MAX, Message, REFUSED_MAX};
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{JobId, NodeId};
use crate::model::order::CollectMap as _;
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Duration, Instant, WallTime, earliest};

/// Delay before a lost stream is reopened.
const ATTACH: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// After so many attempts to attach, a home also raises its epoch, each time by twice as much: the
/// node may obey a later home that was forgotten because too many holders came back with old disks.
const OUTBID_TRIES: Range<u32> = 3..9;

impl Entry {
    /// Avoids a grant that was refused, until then. Forgets the oldest one if there are too many.
    pub(super) fn note_refusal(&mut self, grant: Grant, refusal: Refusal, until: Instant) {
        if self.refused.len() >= REFUSED_MAX {
            self.refused.remove(0);
        }
        self.refused.push((grant, refusal, until));
    }
}

impl Jobs {
    /// The latest refusal of each node for a job that has not ended.
    pub fn refusals(&self, job: JobId) -> impl Iterator<Item = (NodeId, Refusal)> {
        let entry = self.jobs.get(&job).filter(|entry| !entry.record.state.is_ended());
        let excluded = entry.into_iter().flat_map(|entry| &entry.excluded);
        let excluded = excluded.map(|(node, _)| match self.why_unfit(job, *node) {
            Some(why) => (*node, Refusal::CannotStart { why: why.to_owned(), elsewhere: true }),
            None => (*node, Refusal::NoDirectory),
        });
        let refused = entry.into_iter().flat_map(|entry| &entry.refused);
        let refused = refused.map(|(grant, refusal, _)| (grant.node, refusal.clone()));
        excluded.chain(refused).collect_map().into_iter()
    }

    /// Filters tasks whose outcome is stored here, or will never be needed.
    pub fn acknowledged(&self, mut tasks: Vec<TaskId>) -> Vec<TaskId> {
        tasks.retain(|task| {
            let Some(entry) = self.jobs.get(&task.job) else { return true };
            let is_rejected = matches!(entry.record.state, JobState::Rejected { .. });
            entry.recorded || is_rejected || entry.record.attempt > task.attempt_id()
        });
        tasks
    }

    /// Opens a stream to the node that has a job's task, or may have it.
    pub(super) fn attach(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let Some(entry) = self.jobs.get_mut(&job).filter(|it| !it.unconfirmed) else { return };
        let Some(node) = entry.awaited_node() else { return };
        if entry.record.spec.origin.is_some() && OUTBID_TRIES.contains(&entry.tries) {
            let step = 1 << (entry.tries - OUTBID_TRIES.start);
            entry.record.epoch = entry.record.epoch.saturating_add(step);
            out.push(Effect::Store(Box::new(entry.record.clone())));
        }
        out.push(Effect::Attach { task: entry.record.task(), node });
        if entry.record.cancelled || entry.record.ends_with_others() {
            out.push(Effect::Stop { task: entry.record.task(), now: false });
        }
        let wait = ATTACH.wait(entry.tries) + ATTACH.longest();
        entry.tries = entry.tries.saturating_add(1);
        // An answer should come before this; if it does not, try again.
        let due = earliest([Some(now + wait), entry.gone_at()]);
        self.set_due(job, due);
    }

    pub(super) fn on_running(
        &mut self,
        task: TaskId,
        since: WallTime,
        fresh: bool,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entry(task) else { return };
        entry.note_installation();
        let place = match &entry.record.state {
            JobState::Starting { grant } => Place::of(grant),
            JobState::Running { place, .. } => place.clone(),
            _ => return,
        };
        entry.record.state = JobState::Running { place, since, connected: true };
        // Its node has this attempt, and the holders get each later one.
        entry.record.outdated &= !entry.record.is_lasting();
        entry.connected_at = now;
        if fresh {
            entry.tries = 0;
        }
        if entry.installing.is_none() {
            entry.refused.clear();
        }
        out.push(Effect::Store(Box::new(entry.record.clone())));
        out.push(Effect::Changed(task.job));
        if (entry.record.cancelled || entry.record.ends_with_others()) && !fresh {
            out.push(Effect::Stop { task, now: false });
        }
        self.set_due(task.job, None);
    }

    pub(super) fn on_refused(
        &mut self,
        task: TaskId,
        refusal: Refusal,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        if self.gives_up_together(task, Some(&refusal), now, at, out) {
            return;
        }
        self.refused(task, refusal, now, at, out);
    }

    /// A job with one task was refused, or all tasks of one with several have been given up.
    pub(super) fn refused(
        &mut self,
        task: TaskId,
        refusal: Refusal,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entry(task) else { return };
        let JobState::Starting { grant } = &entry.record.state else { return };
        let grant = grant.clone();
        // The node has already accepted this attempt. It may be running, even if the job was
        // cancelled.
        if matches!(refusal, Refusal::OldAttempt { .. }) {
            entry.offer_unanswered = true;
            self.attach(task.job, now, out);
            return;
        }
        let awaits_inputs = refusal.awaits_inputs();
        let rejection = match &refusal {
            _ if entry.record.cancelled => {
                out.push(Effect::Control(Message::Withdraw { attempt: task.attempt_id() }));
                Some(Rejection::Cancelled)
            }
            Refusal::CannotStart { why, elsewhere: false } => {
                Some(Rejection::Refused { why: why.clone() })
            }
            _ if awaits_inputs => {
                entry.awaited_results = task.attempt.0;
                None
            }
            Refusal::CannotStart { why, .. } if entry.failed_starts() >= ATTEMPTS_MAX => {
                Some(Rejection::TooManyAttempts { attempts: ATTEMPTS_MAX, why: Some(why.clone()) })
            }
            // Every other node would refuse it too.
            Refusal::MayNotSubmit => Some(Rejection::MayNotSubmit),
            _ => None,
        };
        if let Some(why) = rejection {
            self.reject(task.job, why, at, out);
            return;
        }
        if refusal == Refusal::NoDirectory {
            let start = (grant.node, grant.incarnation);
            entry.excluded.retain(|(node, _)| *node != start.0);
            entry.excluded.push(start);
            if entry.excluded.len() >= EXCLUDED_MAX || entry.failed_starts() >= ATTEMPTS_MAX {
                self.reject_excluded(task.job, at, out);
                return;
            }
            entry.record.attempt = entry.record.attempt.next();
            self.wait_again(task.job, 0, now, out);
            return;
        }
        let mut avoided = REQUEST.longest();
        let cannot_start = matches!(refusal, Refusal::CannotStart { .. });
        if cannot_start && !awaits_inputs {
            avoided = AVOIDED.wait(entry.failed_starts() as u32);
        }
        if cannot_start || entry.record.spec.gang.is_some() {
            // GPUs were leased and released again, so this attempt is over.
            entry.record.attempt = entry.record.attempt.next();
        }
        entry.note_refusal(grant, refusal, now + avoided);
        let tries = entry.tries;
        entry.tries = entry.tries.saturating_add(1);
        self.wait_again(task.job, tries, now, out);
    }

    /// The disk of this home is full or too slow: gives the GPUs back and tries again later. If
    /// other nodes have the record too, it tries again when most of them have answered.
    pub(super) fn on_not_offered(
        &mut self,
        task: TaskId,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entry(task) else { return };
        if !matches!(entry.record.state, JobState::Starting { .. }) || entry.offer_unanswered {
            return;
        }
        let job = self.stored_with(task.job);
        if self.gives_up_together(task, None, now, at, out) {
            self.wait_to_store(job, now);
            return;
        }
        let Some(entry) = self.entry(task) else { return };
        out.push(Effect::Control(Message::Withdraw { attempt: task.attempt_id() }));
        if entry.record.cancelled {
            self.reject(task.job, Rejection::Cancelled, at, out);
            return;
        }
        self.wait_again(task.job, 1, now, out);
        self.wait_to_store(task.job, now);
        // The other batches of an array are in the same record, and each would keep GPUs idle.
        let asks = |it: &JobId| self.jobs.get(it).is_some_and(|it| it.is_requesting());
        let batches = self.batches(job).filter(|it| it.spec.id != task.job && asks(&it.spec.id));
        for attempt in batches.map(|batch| batch.attempt).collect::<Vec<_>>() {
            out.push(Effect::Control(Message::Withdraw { attempt }));
            self.wait_to_store(attempt.job, now);
        }
    }

    /// Waits for GPUs again. Asks at once after the first failure, with a delay after later ones.
    pub(super) fn wait_again(
        &mut self,
        job: JobId,
        tries: u32,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        entry.record.state = JobState::Waiting { reason: WaitReason::NoController };
        out.push(Effect::Store(Box::new(entry.record.clone())));
        out.push(Effect::Changed(job));
        if entry.record.held {
            // A standby has held it while it ran, because its lost home may have started it again.
            self.set_blocked(job, Some(crate::core::jobs::Blocked::Held));
        } else if tries == 0 {
            self.request(job, now, out);
        } else {
            self.set_due(job, Some(now + REFUSED.wait(tries)));
        }
    }

    /// Ends a job whose working directory is missing everywhere, if at least one node reported
    /// that.
    pub(super) fn reject_excluded(&mut self, job: JobId, at: WallTime, out: &mut Outbox<Effect>) {
        let Some(entry) = self.jobs.get(&job).filter(|entry| !entry.excluded.is_empty()) else {
            return;
        };
        let nodes = entry.excluded.iter().map(|(node, _)| *node).collect();
        self.reject(job, Rejection::NoDirectory { nodes }, at, out);
    }

    pub(super) fn is_connected(&self, job: JobId) -> bool {
        let state = self.jobs.get(&job).map(|entry| &entry.record.state);
        matches!(state, Some(JobState::Running { connected: true, .. }))
    }

    /// Whether a task is running, or may be because an offer was not answered.
    pub(super) fn may_be_alive(&self, task: TaskId) -> bool {
        let entry = self.jobs.get(&task.job).filter(|entry| entry.record.task() == task);
        entry.is_some_and(|entry| match entry.record.state {
            JobState::Running { .. } => true,
            _ => entry.offer_unanswered && !entry.awaits_question,
        })
    }

    /// Whether a job was offered to a node that has not answered, and may never have got the offer.
    pub fn is_unanswered(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|entry| entry.offer_unanswered)
    }

    /// The node of this task, which is about to be offered, asks before it starts the task.
    pub fn expect_question(&mut self, task: TaskId) {
        if let Some(entry) = self.entry(task).filter(|entry| entry.record.spec.gang.is_none()) {
            entry.awaits_question = true;
        }
    }

    /// Whether the node of a task must ask before it starts the task.
    pub fn awaits_question(&self, task: TaskId) -> bool {
        let entry = self.jobs.get(&task.job).filter(|entry| entry.record.task() == task);
        entry.is_some_and(|entry| entry.awaits_question)
    }

    pub(super) fn on_stream_lost(
        &mut self,
        task: TaskId,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        if self.gives_up_together(task, None, now, at, out) {
            return;
        }
        let Some(entry) = self.entry(task) else { return };
        match &mut entry.record.state {
            JobState::Running { connected, .. } => {
                if std::mem::replace(connected, false) {
                    // Reset the delay only if the stream lasted; otherwise it keeps growing.
                    if now.since(entry.connected_at) >= ATTACH.longest() {
                        entry.tries = 0;
                    }
                    out.push(Effect::Changed(task.job));
                }
            }
            JobState::Starting { .. } => {
                (entry.offer_unanswered, entry.preparing) = (true, None);
                out.push(Effect::Changed(task.job));
            }
            _ => return,
        }
        let due = earliest([Some(now + ATTACH.wait(entry.tries)), entry.gone_at()]);
        self.set_due(task.job, due);
    }

    pub(super) fn on_unknown(
        &mut self,
        task: TaskId,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        if self.gives_up_together(task, None, now, at, out) {
            return;
        }
        let Some(entry) = self.entry(task) else { return };
        match &entry.record.state {
            JobState::Starting { .. } if entry.record.spec.gang.is_some() => {
                let why = "its node does not know it, but others have started".to_owned();
                self.on_unstarted(task, why, now, at, out);
            }
            JobState::Starting { .. } if entry.record.cancelled => {
                self.reject(task.job, Rejection::Cancelled, at, out);
            }
            JobState::Starting { .. } if entry.recalled => self.end_unplaced(task.job, at, out),
            JobState::Starting { .. } if entry.failed_starts() >= ATTEMPTS_MAX => {
                let why = Rejection::TooManyAttempts { attempts: ATTEMPTS_MAX, why: None };
                self.reject(task.job, why, at, out);
            }
            JobState::Starting { .. } => {
                // The offer was never accepted. The new attempt number makes the node refuse it if
                // it still arrives.
                entry.record.attempt = entry.record.attempt.next();
                entry.tries = 0;
                self.wait_again(task.job, 0, now, out);
            }
            JobState::Running { .. } => {
                let why = "its node no longer knows it".to_owned();
                self.on_ended(task, Outcome::Lost { why }, now, at, out);
            }
            JobState::Ended { .. } => out.push(Effect::CloseStream(task.job)),
            _ => {}
        }
    }

    pub(super) fn on_ended(
        &mut self,
        task: TaskId,
        outcome: Outcome,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entry(task) else { return };
        let (place, started) = match &entry.record.state {
            JobState::Starting { grant } => (Place::of(grant), None),
            JobState::Running { place, since, .. } => (place.clone(), Some(*since)),
            // Reported again: the acknowledgement was lost, or the record is not stored yet.
            JobState::Ended { .. } => {
                if entry.recorded {
                    out.push(Effect::Acknowledge { task });
                }
                return;
            }
            _ => return,
        };
        if self.moves_on(task, &outcome, now, at, out) {
            return;
        }
        let Some(entry) = self.entry(task) else { return };
        if entry.record.spec.gang.is_some() {
            let ended = JobState::Ended { outcome, place: Some(place), started, at };
            self.on_member_ended(task, ended, now, out);
            return;
        }
        // The elements of a batch start again in other batches.
        if entry.record.spec.batch.is_none() && entry.restarts_after(&outcome) {
            let ended = EarlierAttempt {
                attempt: task.attempt,
                failed_on: entry.moved_from(&place),
                place,
                others: Vec::new(),
                started,
                outcome,
                at,
            };
            self.restart(task.job, ended, now, out);
            return;
        }
        self.end(task.job, JobState::Ended { outcome, place: Some(place), started, at }, out);
    }

    pub(super) fn on_cancel(
        &mut self,
        job: JobId,
        hard: bool,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        let task = entry.record.task();
        if entry.unconfirmed {
            // Its user may be told that this node keeps the cancellation, so it must outlive a
            // restart.
            if !std::mem::replace(&mut entry.record.cancelled, true) {
                out.push(Effect::Store(Box::new(entry.record.clone())));
            }
            return;
        }
        match entry.record.state {
            JobState::Waiting { .. } if entry.record.spec.array.is_some() => {
                self.cancel_array(job, hard, at, out);
            }
            JobState::Waiting { .. } => {
                entry.record.cancelled = true;
                out.push(Effect::Control(Message::Withdraw { attempt: task.attempt_id() }));
                self.reject(job, Rejection::Cancelled, at, out);
            }
            JobState::Starting { .. } | JobState::Running { .. } => {
                if !std::mem::replace(&mut entry.record.cancelled, true) {
                    out.push(Effect::Store(Box::new(entry.record.clone())));
                    out.push(Effect::Changed(job));
                }
                out.push(Effect::Stop { task, now: hard });
                self.end_without_node(job);
                self.cancel_members(job, hard, at, out);
            }
            JobState::Ended { .. } | JobState::Rejected { .. } => {}
        }
    }

    pub(super) fn on_node_down(&mut self, node: NodeId) {
        for job in self.on_node(node, true) {
            self.end_without_node(job);
        }
    }

    /// Notes whether a node is down. Returns the jobs that it runs.
    fn on_node(&mut self, node: NodeId, is_down: bool) -> Vec<JobId> {
        let on_node = self.jobs.iter_mut().filter(|(_, entry)| match &entry.record.state {
            JobState::Starting { grant } => grant.node == node,
            JobState::Running { place, .. } => place.node == node,
            _ => false,
        });
        let note = |(job, entry): (&JobId, &mut Box<Entry>)| {
            entry.node_is_down = is_down;
            *job
        };
        on_node.map(note).collect()
    }

    pub(super) fn on_node_up(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        if self.controller.is_some_and(|leadership| leadership.controller == node) {
            // The controller may have considered this home dead and dropped its requests.
            self.present(self.front_and_rest(), now, out);
        }
        for job in self.on_node(node, false) {
            let Some(entry) = self.jobs.get_mut(&job).filter(|_| self.due.has(job)) else {
                continue;
            };
            if entry.awaited_node().is_some() {
                entry.tries = 0;
                self.attach(job, now, out);
            }
        }
        for entry in self.jobs.values().filter(|entry| entry.was_ended_without(node)) {
            let task = entry.record.task();
            out.push(Effect::Attach { task, node });
            out.push(Effect::Stop { task, now: false });
        }
    }
}
