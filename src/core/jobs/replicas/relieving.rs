//! An always-on holder becomes the home of a job when its submitter asks for that, and tells the
//! submitter from then on what happens to the job.

use super::HOLDERS;
use super::following::wishes::input_for;
use super::{DO_WITHOUT_AFTER, Effect, JobEffect, JobRecord, Replicas, Role, record};
use crate::core::jobs::JobState;
use crate::model::following::{Message, WISHES_MAX, Wish};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Ballot, Replica};
use crate::model::time::{Duration, Instant};

impl Replicas {
    /// The submitter of a job and the job's secret, if this node is the home and has to tell the
    /// submitter of changes.
    pub(crate) fn follower(&self, record: &JobRecord) -> Option<(NodeId, u64)> {
        let origin = record.spec.origin.filter(|_| self.stays_on && record.copy_of.is_none())?;
        let holders = self.holders(record.spec.id).unwrap_or(&record.holders);
        let is_voter = holders.nodes.len() >= HOLDERS && holders.nodes.contains(&origin);
        let follows = self.up.contains(&origin) && !is_voter;
        (follows && origin != self.first.node).then_some((origin, record.spec.secret))
    }

    /// Sends the record that was just written to the job's submitter.
    pub(super) fn tell_submitter(&self, job: JobId, out: &mut Outbox<Effect>) {
        let Some(entry) = self.entries.get(&job) else { return };
        let Some((origin, secret)) = self.follower(&entry.record) else { return };
        let Some((ballot, replica)) = entry.writer.written() else { return };
        let replica = Some(Box::new(replica.clone()));
        let wished = entry.wished_in_record;
        let record = Message::Record { ballot, replica, wished, is_answer: false };
        out.push(Effect::Following(origin, job, secret, record));
    }

    /// Answers [`Message::Ask`].
    pub(super) fn on_asked(
        &mut self,
        (from, job, secret): (NodeId, JobId, u64),
        known: Option<Ballot>,
        wishes: &[(u64, Wish)],
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let stored = self.held.get(job).and_then(|it| it.accepted().zip(it.replica()));
        // A home that has ceased to be a holder does not get its own later writes.
        let me = self.first.node;
        let is_outdated = |(ballot, replica): &(Ballot, &Replica)| {
            known.is_some_and(|known| known.node == me && known > *ballot)
                && !(replica.ended || replica.holders.nodes.contains(&me))
                && !self.entries.contains_key(&job)
        };
        let Some((ballot, replica)) = stored.filter(|it| !is_outdated(it)) else {
            let unknown = Message::Unknown { known, has_ended: self.held.has_removed(job) };
            if !self.entries.contains_key(&job) {
                out.push(Effect::Following(from, job, secret, unknown));
            }
            return;
        };
        if replica.secret != secret {
            return;
        }
        // An end that only this node has stored does not count if another home has followed it.
        let later = self.held.latest(job).filter(|it| replica.ended && it.epoch > replica.epoch);
        let (ballot, replica) =
            later.map_or((ballot, replica), |later| (Ballot { node: later.home, ..ballot }, later));
        let is_end_of_retired = replica.ended && self.retiring.has(replica.home);
        let wished = match self.entries.get(&job) {
            None if replica.home == from && replica.is_handed_over() => {
                self.relieve(job, now, out);
                return;
            }
            None => 0,
            // The home has ended the job while this node tried to relieve it, and may have left.
            Some(entry) if entry.role != Role::Home && is_end_of_retired => 0,
            Some(entry) if entry.role != Role::Home => return,
            Some(entry) if entry.is_busy() || wishes.iter().any(|(it, _)| *it > entry.wished) => {
                // The submitter gets the record when it is written.
                if replica.origin == from {
                    self.fulfil(job, wishes, now, out);
                }
                return;
            }
            Some(entry) => entry.wished_in_record,
        };
        // A former home may not know its successor. The submitter then has to ask the others.
        let is_answer = replica.ended || self.entries.contains_key(&job);
        let replica = (known != Some(ballot) || replica.ended).then(|| Box::new(replica.clone()));
        let answer = Message::Record { ballot, replica, wished, is_answer };
        out.push(Effect::Following(from, job, secret, answer));
        // Sends the reason to wait, which is not in the record.
        out.push(Effect::Job(JobEffect::Changed(job)));
    }

    /// Passes the new wishes of a submitter to the jobs. A write follows even if they change
    /// nothing, because only a write confirms them.
    fn fulfil(
        &mut self,
        job: JobId,
        wishes: &[(u64, Wish)],
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entries.get_mut(&job) else { return };
        let before = entry.wished;
        let new = wishes.iter().take(WISHES_MAX).filter(|(number, _)| *number > before);
        let new: Vec<(u64, Wish)> = new.copied().collect();
        let Some(latest) = new.iter().map(|(number, _)| *number).max() else { return };
        let is_idle = !entry.is_busy();
        entry.wished = latest;
        entry.next.get_or_insert_with(|| (entry.record.clone(), Vec::new()));
        if is_idle {
            self.write_again(job, now, out);
        }
        for (_, wish) in new {
            out.push(Effect::Tell(input_for(job, wish)));
        }
    }

    /// Replaces a home that asks for it, as soon as the files of the job are here.
    pub(super) fn relieve(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        match self.held.latest(job).is_some_and(|replica| replica.files.is_some()) {
            true => out.push(Effect::Job(JobEffect::FetchFiles(job))),
            false => self.on_files_here(job, now, out),
        }
    }

    /// Replaces a home that is gone. A job that waits has to wait for its files first, unless they
    /// were on that home alone and will not come.
    pub(super) fn take_over(
        &mut self,
        record: Box<JobRecord>,
        gone_for: Duration,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let job = record.spec.id;
        let Some(replica) = self.held.latest(job) else { return };
        let is_new = replica.is_handed_over() && replica.files.is_some();
        let is_elsewhere = replica.origin != replica.home || replica.is_handed_over();
        let has_data = !replica.data.is_empty() && is_elsewhere;
        if is_new || has_data {
            out.push(Effect::Job(JobEffect::FetchFiles(job)));
        }
        let may_come = has_data && gone_for < DO_WITHOUT_AFTER;
        let has_begun = record.progress.as_ref().is_some_and(|it| it.started.is_some());
        let waits = matches!(record.state, JobState::Waiting { .. }) && !has_begun;
        if !(waits && (is_new || may_come)) {
            self.read_register(record, now, out);
        }
    }

    pub(super) fn on_files_here(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let is_open = |replica: &&Replica| {
            let is_gone = self.gone.contains_key(&replica.home) && !self.stands_by(replica);
            let has_no_home = replica.is_handed_over() || is_gone || self.may_relieve(replica);
            has_no_home
                && self.is_to_relieve(replica)
                && replica.holders.nodes.contains(&self.first.node)
        };
        let replica = self.held.latest(job).filter(|_| !self.entries.contains_key(&job));
        let Some(replica) = replica.filter(is_open) else { return };
        let relieves =
            (replica.is_handed_over() || self.may_relieve(replica)).then_some(replica.home);
        let Some(record) = record(replica).filter(|it| it.spec.id == job) else { return };
        self.read_register(record, now, out);
        if let Some(entry) = self.entries.get_mut(&job) {
            entry.relieves = relieves;
        }
    }
}
