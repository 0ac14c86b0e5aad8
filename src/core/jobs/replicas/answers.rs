//! Answers questions of other homes, and follows the answers of holders.

use super::HOLDERS;
use super::entry::Entry;
use super::record::read;
use super::{ENDED_TRIES, Effect, JobEffect, JobInput, Progress, REPEAT, REPLACE_AFTER};
use super::{Register, Replicas, Role, record};
use crate::core::jobs::JobRecord;
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Ballot, Message, Replica};
use crate::model::time::Instant;

impl Replicas {
    /// How many records of a job this home has stored on a majority. A busy array may always be
    /// writing the next one, so nobody can wait until [`Self::is_writing`] is false.
    #[doc(hidden)]
    pub fn records_stored(&self, job: JobId) -> u64 {
        self.entries.get(&job).map_or(0, |entry| entry.records_stored)
    }

    /// Whether a job whose record this node stores has ended with neither a success nor a failure.
    pub(crate) fn was_called_off(&self, job: JobId) -> bool {
        self.held_record(job).is_some_and(|record| record.was_called_off())
    }

    /// The record that this node holds for the home of a job.
    pub(crate) fn held_record(&self, job: JobId) -> Option<Box<JobRecord>> {
        self.held.get(job).and_then(Register::replica).and_then(record)
    }

    pub(super) fn on_received(
        &mut self,
        from: NodeId,
        job: JobId,
        message: Message,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        if message.is_about_home() {
            self.on_doubt(from, job, &message, now, out);
            return;
        }
        let (me, is_write) = (self.first.node, matches!(message, Message::Accept { .. }));
        if is_write || matches!(message, Message::Prepare { .. }) {
            match self.held.remove_excess(from) {
                Some((old, true)) => self.remember_ended(old, out),
                Some((old, false)) => out.push(Effect::Forget(old)),
                None => {}
            }
            self.note_release(job, &message);
            if let Message::Accept { replica, .. } = &message {
                self.note_successor(job, replica, now);
            }
            match self.held.answer(me, from, job, message) {
                Some(answer @ (Message::Conflict { .. } | Message::Ended)) => {
                    out.push(Effect::Send(from, job, answer));
                }
                Some(answer) => {
                    self.note_answer(job, from, &answer);
                    self.keep(job, from, answer, out);
                }
                None => {}
            }
            if is_write {
                self.check_home(job, now, out);
                self.take_back(job, now, out);
                self.on_copied(job, now, out);
                self.watch_url(job, now);
                // Jobs of this node may wait for it.
                if let Some(succeeded) = self.end_of(job).flatten() {
                    let succeeded = Some(succeeded);
                    let called_off = self.was_called_off(job);
                    let known = JobInput::EndKnown { from: me, job, succeeded, called_off };
                    out.push(Effect::Tell(known));
                }
            }
            return;
        }
        self.retiring.note_answer(from, job, &message);
        if message == Message::Ended {
            self.on_ended_before(from, job, out);
            return;
        }
        let Some(entry) = self.entries.get_mut(&job) else { return };
        let rival = match message {
            Message::Conflict { promised, .. } => Some(promised.node),
            _ => None,
        };
        match entry.writer.receive(from, message) {
            Some(progress) => self.on_progress(job, progress, rival, now, out),
            None => self.write_next(job, now, out),
        }
        self.forget_if_ended(job);
    }

    /// `rival` is the other writer, if a holder has named one.
    pub(super) fn on_progress(
        &mut self,
        job: JobId,
        progress: Progress,
        rival: Option<NodeId>,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entries.get_mut(&job) else { return };
        match progress {
            Progress::Conflict => {
                entry.writer.read_again();
                match self.pause_after_conflict(job, rival) {
                    Some(pauses) => self.timers.set(job, Some(now + REPEAT.wait(pauses))),
                    None => self.send(job, now, out),
                }
            }
            Progress::Read(latest) => {
                if entry.role == Role::Home
                    && !entry.has_leapt
                    && latest.as_ref().is_some_and(|it| it.home != self.first.node)
                {
                    // Only the home may do without the other one of two holders.
                    entry.writer.excuse_none();
                }
                match entry.writer.is_busy() {
                    true => self.send(job, now, out),
                    false => self.on_read(job, latest, now, out),
                }
            }
            Progress::Written => self.on_written(job, now, out),
        }
    }

    /// If this writer has to let its rival finish, returns how often it has paused before.
    fn pause_after_conflict(&mut self, job: JobId, rival: Option<NodeId>) -> Option<u32> {
        if self.standby.is_handing_over(job) {
            // A busy array would otherwise win every round against the standby that takes it.
            return Some(0);
        }
        if rival? <= self.first.node {
            return None;
        }
        self.entries.get_mut(&job)?.lose_round()
    }

    /// Stores a register on disk, and answers then.
    pub(super) fn keep(&self, job: JobId, to: NodeId, answer: Message, out: &mut Outbox<Effect>) {
        let Some(register) = self.held.get(job) else { return };
        out.push(Effect::Store { job, register: Box::new(register.clone()), to, answer });
    }

    /// Another node may have become the home of a job, because this one was unreachable.
    pub(super) fn check_home(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let (me, held) = (self.first.node, self.held.get(job).and_then(Register::replica));
        let (Some(replica), Some(entry)) = (held, self.entries.get(&job)) else { return };
        let is_replaced = replica.home != me && replica.epoch > entry.record.epoch;
        let stands_again = match entry.role {
            Role::Home if is_replaced => replica.origin == me,
            Role::Candidate if replica.holders != *entry.writer.holders() => true,
            _ => return,
        };
        let ballot = self.held.get(job).and_then(Register::accepted);
        if let (true, Some(ballot)) = (is_replaced, ballot)
            && let Some(record) = self.record_to_follow(job, replica)
        {
            self.become_follower(record, ballot, now, out);
            return;
        }
        match record(replica).filter(|_| stands_again) {
            Some(record) => {
                self.entries.remove(&job);
                self.read_register(record, now, out);
            }
            None if entry.role == Role::Home => self.step_down(job, out),
            None => {}
        }
    }

    /// Removes the entry of a job, with its timer.
    pub(super) fn stop_writing(&mut self, job: JobId) -> Option<Entry> {
        self.timers.set(job, None);
        self.entries.remove(&job)
    }

    /// Another node is the home of a job.
    pub(super) fn step_down(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        self.stop_writing(job);
        self.following.remove(job);
        out.push(Effect::Tell(JobInput::Moved(job)));
    }

    /// The record in a register, if this node has submitted the job and leaves it to its home.
    pub(super) fn record_to_follow(&self, job: JobId, replica: &Replica) -> Option<Box<JobRecord>> {
        let me = self.first.node;
        // One of two servers leaves it, too: it has handed the job over, or was lost.
        let takes_back = self.takes_jobs_back() && replica.holders.nodes.len() >= HOLDERS;
        let is_over = replica.ended && !(replica.owes_notification && self.retiring.has(me));
        if takes_back || replica.origin != me || replica.home == me || is_over {
            return None;
        }
        let (record, home_stays_on) = read(replica)?;
        (home_stays_on && record.spec.id == job).then_some(record)
    }

    /// A majority has said what it knows about a job.
    pub(super) fn on_read(
        &mut self,
        job: JobId,
        latest: Option<Replica>,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let me = self.first.node;
        if let Some(latest) = &latest {
            self.note_successor(job, latest, now);
        }
        let relieves = self.entries.get(&job).and_then(|entry| entry.relieves);
        if let Some(ballot) = self.entries.get(&job).and_then(|it| it.writer.ballot_of_read())
            && let Some(latest) = &latest
            && !self.may_relieve(latest)
            // A home with an old disk has said that it does not know the job.
            && !(self.stands_by(latest) && relieves == Some(latest.home))
            && !self.replaces_lost(latest)
            && let Some(record) = self.record_to_follow(job, latest)
        {
            let ballot = Ballot { node: latest.home, ..ballot };
            self.held.learn(me, job, latest.clone());
            self.become_follower(record, ballot, now, out);
            return;
        }
        let is_lost = latest.as_ref().is_some_and(|it| self.replaces_lost(it));
        let Some(entry) = self.entries.get_mut(&job) else { return };
        let latest = latest.filter(|it| {
            // Nobody else was the home since this node wrote last.
            entry.role == Role::Candidate || it.home != me || it.epoch > entry.record.epoch
        });
        if let Some(latest) = latest {
            // A holder may have stored that this node is the home, and nobody else writes again.
            let must_write_end = latest.ended && entry.role == Role::Elect;
            // After each restart, a former home would look for the job among holders that may
            // retire.
            let stored = self.held.get(job).and_then(Register::replica);
            let is_stored_as_home = stored.is_some_and(|own| own.home == me && !own.ended);
            let has_missed_end =
                self.stays_on && latest.ended && !latest.owes_notification && is_stored_as_home;
            let may_be_home = must_write_end
                || has_missed_end
                || is_lost
                || latest.home == me
                || latest.origin == me
                || self.gone.contains_key(&latest.home)
                || entry.relieves == Some(latest.home)
                    && (!latest.ended || self.held.has_url(job))
                // Another home has sent the rest, and this node has missed its last write.
                || entry.relieves.is_some()
                    && latest.ended
                    && !latest.owes_notification
                    && self.held.has_url(job);
            let Some(mut record) = record(&latest).filter(|it| may_be_home && it.spec.id == job)
            else {
                if !latest.ended && latest.holders.nodes.contains(&me) {
                    // That home may have an old disk, too, and no other holder may ask it.
                    self.doubted.insert(job, now + REPLACE_AFTER);
                }
                if is_stored_as_home && !latest.holders.has(me) {
                    // No write replaces that register, and a restart would bring the job back.
                    out.push(Effect::Forget(job));
                }
                self.held.learn(me, job, latest);
                self.step_down(job, out);
                self.look_later(now);
                return;
            };
            if latest.is_handed_over() && latest.home != me && latest.home != latest.origin {
                entry.former.push(latest.home);
            }
            // Its own register would keep the URL, and tell the submitter an old record.
            let is_outdated = has_missed_end || latest.origin != me && record.spec.notify.is_some();
            if latest.ended && is_outdated && !latest.holders.nodes.contains(&me) {
                entry.former.push(me);
            }
            record.epoch = latest.epoch.saturating_add((latest.home != me).into());
            entry.role = Role::Elect;
            (entry.record, entry.next) = (record, None);
            entry.current.clear();
            if is_lost {
                self.inherit(job, latest.home);
            }
        } else if entry.role == Role::Candidate {
            entry.role = Role::Elect;
        }
        self.write_again(job, now, out);
    }

    pub(super) fn on_written(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let Some(entry) = self.entries.get_mut(&job) else { return };
        entry.lost_rounds = 0;
        entry.records_stored = entry.records_written;
        let waiting = std::mem::take(&mut entry.current);
        let mut adopt = None;
        // A home that stops waits for the second write of the standby that relieves it.
        let is_awaited = entry.role == Role::Elect
            && entry
                .writer
                .holders()
                .partners(self.first.node)
                .any(|it| Some(it) == entry.relieves);
        if entry.role == Role::Elect {
            entry.role = Role::Home;
            entry.has_leapt = false;
            if self.stays_on {
                self.following.stop(job);
            }
            // Its jobs asked for this before they knew the record that follows.
            entry.next = None;
            adopt = Some(Effect::Tell(JobInput::Adopt(entry.record.clone())));
        } else {
            self.following.forget_stored(job, entry);
            waiting.into_iter().for_each(|effect| out.push(Effect::Job(effect)));
            // Its watchers may wait until it is stored.
            out.push(Effect::Job(JobEffect::Changed(job)));
        }
        let holders = &entry.record.holders;
        if holders.before.is_empty() && !is_awaited || holders.are_mostly(&self.expelled) {
            self.tell_former(job, out);
            self.tell_submitter(job, out);
            self.write_next(job, now, out);
            self.hand_over(job, now, out);
            if self.mend_holders(job, now, out) {
                self.look_later(now);
            }
        } else {
            entry.record.holders.before.clear();
            self.write_again(job, now, out);
        }
        // After the new holders: if this home is lost soon, too, most of them must be left.
        if let Some(adopt) = adopt {
            out.push(adopt);
            self.following.repeat_wishes(job, out);
        }
    }

    /// Forgets a job that has ended, when its holders know that.
    pub(super) fn forget_if_ended(&mut self, job: JobId) {
        let is_over = self.entries.get(&job).is_some_and(|entry| {
            let has_all = entry.writer.holders().all().all(|it| entry.writer.message(it).is_none());
            entry.role == Role::Home
                && entry.record.is_final()
                && !entry.is_busy()
                && (has_all || entry.tries > ENDED_TRIES)
        });
        if is_over {
            self.stop_writing(job);
            self.following.remove(job);
        }
    }
}
