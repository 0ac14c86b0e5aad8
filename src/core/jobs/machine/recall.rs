//! Jobs that come from before a restart of the daemon, or from another home, and those that go to
//! another one.

use super::{Effect, Entry, Jobs};
use crate::core::jobs::{JobRecord, JobState};
use crate::model::control::Message;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::request::WaitReason;
use crate::model::time::{Instant, WallTime};

impl Jobs {
    /// Lets the attached jobs that are recalled from now on wait for their users.
    #[cfg(any(feature = "daemon", test))]
    pub(crate) const fn await_users(&mut self, until: Instant) {
        self.users_awaited_until = until;
    }

    /// The user of an attached job has reconnected, and still has all of its input. Returns whether
    /// the job has waited for that.
    #[cfg(any(feature = "daemon", test))]
    pub(crate) fn on_user_back(
        &mut self,
        job: JobId,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) -> bool {
        let Some(entry) = self.jobs.get_mut(&job) else { return false };
        if !std::mem::take(&mut entry.awaits_user) {
            return false;
        }

        match entry.record.state {
            JobState::Waiting { .. } => {
                entry.recalled = false;
                self.old_requests.push(entry.record.attempt);
                self.set_due(job, None);
                self.change((now, at), out, |this, out| {
                    if this.controller.is_some() {
                        this.withdraw_old_requests(out);
                    }
                    this.start(job, now, at, out);
                });
            }
            JobState::Starting { .. } => entry.recalled = false,
            _ => return false,
        }
        true
    }

    /// Withdraws requests from before the restart, just before they are sent again. A controller
    /// that still has a request would not say again why it waits.
    pub(super) fn withdraw_old_requests(&mut self, out: &mut Outbox<Effect>) {
        for attempt in std::mem::take(&mut self.old_requests) {
            out.push(Effect::Control(Message::Withdraw { attempt }));
        }
    }

    /// Keeps a waiting job out of the queue until its user is back, or ends it if that is too late.
    pub(super) fn wait_for_user(
        &mut self,
        job: JobId,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        if now < self.users_awaited_until {
            entry.record.state = JobState::Waiting { reason: WaitReason::NoController };
            self.set_due(job, Some(self.users_awaited_until));
        } else {
            entry.awaits_user = false;
            self.end_unplaced(job, at, out);
        }
    }

    /// A job from before the daemon's restart, or one that ended while another node was its home.
    pub(super) fn on_recall(
        &mut self,
        mut record: JobRecord,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let job = record.spec.id;
        if record.awaits_holders() {
            // They may have got it, and one of them may have taken it over.
            record.spec.origin = Some(self.me);
        }
        if let Some(known) = self.jobs.get_mut(&job) {
            // It came from the register, which may not say yet that its user has cancelled it.
            known.record.cancelled |= known.unconfirmed && record.cancelled;
            return;
        }
        let is_ended = record.state.is_ended();
        if record.owes_notification() && record.spec.origin.is_some() {
            // Another node may have become its home, and sent it.
            out.push(Effect::Confirm(Box::new(record.clone())));
        }
        if is_ended || record.spec.origin.is_none() {
            self.resume(record, now, at, out);
            if is_ended {
                // Somebody may have watched it before another home had it.
                out.push(Effect::Changed(job));
            }
            return;
        }
        // Another node may be its home now.
        out.push(Effect::Confirm(Box::new(record.clone())));
        self.insert_unconfirmed(record);
    }

    /// Adds a job for which this node may not act.
    pub(super) fn insert_unconfirmed(&mut self, mut record: JobRecord) {
        // Their executors must not be told that nobody needs the outcome.
        for part in record.take_batches().into_iter().chain(record.take_members()) {
            self.insert(Entry { unconfirmed: true, ..Entry::new(part) });
        }
        self.insert(Entry { unconfirmed: true, ..Entry::new(record) });
    }

    pub(super) fn on_adopt(
        &mut self,
        mut record: JobRecord,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let job = record.spec.id;
        record.epoch = record.epoch.max(self.find(job).map_or(0, |before| before.epoch));
        let before = self.supersede(&record, out);
        self.resume(record, now, at, out);
        // What its user did while another node may have been the home.
        let Some(before) = before else { return };
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.tries = entry.tries.max(before.tries);
        }
        if before.record.cancelled {
            self.on_cancel(job, false, at, out);
            return;
        }
        if let Some(held) = before.hold_later {
            self.on_hold(job, held, now, at, out);
        }
        for index in before.record.unwanted_elements() {
            self.on_cancel_element(job, index, false, now, at, out);
        }
    }

    /// Stores a record that another home has written, and removes the job with all its parts so
    /// that the caller can add it again. Returns what this node knew of it.
    pub(super) fn supersede(
        &mut self,
        record: &JobRecord,
        out: &mut Outbox<Effect>,
    ) -> Option<Entry> {
        let job = record.spec.id;
        self.remove_batches(job, false, out);
        self.forget_running(record, out);
        self.remove_members(job, out);
        out.push(Effect::CloseStream(job));
        out.push(Effect::Store(Box::new(record.clone())));
        out.push(Effect::Changed(job));
        self.remove(job)
    }

    /// Withdraws the requests and grants of a job that has got another home. Otherwise the
    /// controller takes that home for a stranger, and granted GPUs stay empty until they expire.
    pub(super) fn withdraw_all(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        let request = self
            .find(job)
            .filter(|it| matches!(it.state, JobState::Waiting { .. }) && it.spec.array.is_none());
        let tasks =
            self.find(job).into_iter().chain(self.batches(job)).chain(self.other_tasks(job));
        let granted = tasks.filter(|it| matches!(it.state, JobState::Starting { .. }));
        for record in request.into_iter().chain(granted) {
            out.push(Effect::Control(Message::Withdraw { attempt: record.attempt }));
        }
        self.withdraw_batches(job, out);
    }

    pub(super) fn on_moved(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        self.withdraw_all(job, out);
        // The record says which they are.
        self.remove_members(job, out);
        if self.remove(job).is_some() {
            self.remove_batches(job, true, out);
            out.push(Effect::CloseStream(job));
            out.push(Effect::Forget(job));
            // They have to ask others for its end now.
            self.wake_dependents(job);
        }
    }

    pub(super) fn remove(&mut self, job: JobId) -> Option<Entry> {
        self.set_due(job, None);
        self.set_blocked(job, None);
        self.ended.retain(|ended| *ended != job);
        let entry = self.jobs.remove(&job)?;
        if !entry.record.state.is_ended() {
            self.unended.remove(&entry.record.spec, self.me);
        }
        Some(*entry)
    }

    /// Jobs that were offered return to their node, which knows their state. Jobs with holders keep
    /// waiting. Other waiting jobs need their users, who have their standard input.
    fn resume(
        &mut self,
        mut record: JobRecord,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let job = record.spec.id;
        if let JobState::Running { connected, .. } = &mut record.state {
            *connected = false;
        }
        let (batches, members) = (record.take_batches(), record.take_members());
        if record.state.is_ended() {
            record.spec.task = None;
            record.forget_what_is_done();
        }
        let waits = matches!(record.state, JobState::Waiting { .. });
        // A lasting job that is outdated has never reached its holders, and may have run from here.
        let is_stored = record.spec.detached || record.spec.origin.is_some() && !record.outdated;
        // Without its spec, it was never accepted.
        let can_start = is_stored && record.spec.task.is_some();
        if can_start {
            // No offer was sent before its record was synced.
            record.outdated = false;
        }
        let offer_unanswered = matches!(record.state, JobState::Starting { .. });
        // Of a task of several, the end is acknowledged with that of its job.
        let whole = self.find(record.spec.member().map_or(job, |(whole, _)| whole));
        let recorded = whole.unwrap_or(&record).state.is_ended();
        let recalled = !can_start;
        let awaits_user = now < self.users_awaited_until && may_continue_with_user(&record);
        self.insert(Entry {
            offer_unanswered,
            recalled,
            awaits_user,
            recorded,
            confirmed_at: now,
            ..Entry::new(record)
        });
        if recorded {
            self.wake_dependents(job);
        }
        for part in batches.into_iter().chain(members) {
            self.resume(part, now, at, out);
        }
        if waits && (can_start || awaits_user) {
            self.start(job, now, at, out);
        } else if waits {
            self.end_unplaced(job, at, out);
        } else {
            self.attach(job, now, out);
        }
        self.forget_oldest(out);
    }
}

/// Whether an attached job can still be placed if its user reconnects. After a loss of power, it
/// may have run although its record does not say so.
fn may_continue_with_user(record: &JobRecord) -> bool {
    let is_unstarted = match record.state {
        JobState::Waiting { .. } => true,
        JobState::Starting { .. } => record.spec.gang.is_none(),
        _ => false,
    };
    let is_attached = !record.spec.detached && !record.spec.is_part() && !record.is_lasting();
    is_unstarted && is_attached && record.spec.task.is_some() && !record.outdated
}
