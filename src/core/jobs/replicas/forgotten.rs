//! Finds jobs whose home does not know them, because it was restored from an old copy of its disk.
//!
//! When a node is up again, the holders of its jobs ask whether it knows them, one after the other.
//! If it does not, the first of them becomes the home. Jobs that have ended stay with their home:
//! it gets their records again, the latest first, until it knows one.
//!
//! A node also replaces a home that does nothing more for an ended job, if its own record still
//! has the URL for notifications. It sends what is left, and its write removes the URL.

use super::held::is_small;
use super::{Effect, JobInput, REPLACE_AFTER, Register, Replicas, Role, TAKE_OVER_MAX, record};
use crate::core::jobs::JobRecord;
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Message, Replica};
use crate::model::time::{Duration, Instant};

/// How often a holder that has the URL of a job asks the job's home about it.
const CHECK_URLS_EVERY: Duration = Duration::from_mins(10);

impl Replicas {
    /// The jobs of a home that have not ended, if this node stores their records.
    pub fn jobs_of(&self, home: NodeId) -> impl Iterator<Item = (JobId, &Replica)> {
        let me = self.first.node;
        let is_of = move |it: &Replica| it.home == home && it.holders.nodes.contains(&me);
        self.held.unended().filter(move |(_, replica)| is_of(replica))
    }

    /// A node is up again, and may have an old disk.
    pub(super) fn doubt(&mut self, home: NodeId, now: Instant) {
        let me = self.first.node;
        let at = |(job, replica)| (job, now + REPLACE_AFTER * (turn(me, replica) - 1));
        let ended = self.ended_of(home).take(1).chain(self.held.with_url(|it| it.home == home));
        let doubted: Vec<_> = self.jobs_of(home).chain(ended).map(at).collect();
        self.doubted.extend(doubted);
    }

    /// A register has changed here. If it has a URL, this node will check that the job still has a
    /// home that removes it.
    pub(super) fn watch_url(&mut self, job: JobId, now: Instant) {
        if self.check_urls_at.is_none() && self.held.has_url(job) {
            self.check_urls_at = Some(now + CHECK_URLS_EVERY);
        }
    }

    /// Doubts the homes of all jobs whose URL is here. A home repeats its last write only a few
    /// times, and not after a restart. If the home is gone, the register names the next one.
    pub(super) fn check_urls(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let jobs = self.held.with_url(|_| true).map(|(job, replica)| (job, replica.home));
        let jobs: Vec<_> = jobs.collect();
        self.check_urls_at = (!jobs.is_empty()).then(|| now + CHECK_URLS_EVERY);
        for (job, home) in jobs {
            if self.entries.contains_key(&job) {
                continue;
            }
            match self.gone.contains_key(&home) {
                true => self.read_to_relieve(job, home, now, out),
                false => _ = self.doubted.entry(job).or_insert(now),
            }
        }
        self.look_later(now);
    }

    /// Removes the register with a URL that a submitter has kept as a former holder, when the job
    /// is over. A check of that URL would bring the job back, and may wait for a retired holder.
    pub(super) fn forget_url(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        let is_former = |replica: &Replica| !replica.holders.has(self.first.node);
        if !self.held.has_url(job) || !self.held.latest(job).is_some_and(is_former) {
            return;
        }

        self.held.discard(job);
        self.remember_ended(job, out);
        if self.entries.get(&job).is_some_and(|entry| entry.role == Role::Candidate) {
            self.stop_writing(job);
        }
    }

    /// Reads the register of a job that a former holder has with a URL. Holders take over anyway.
    fn read_to_relieve(
        &mut self,
        job: JobId,
        home: NodeId,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let is_former = |it: &&Replica| !it.holders.nodes.contains(&self.first.node);
        let Some(record) = self.held.latest(job).filter(is_former).and_then(record) else { return };
        self.replace_home(record, home, now, out);
    }

    /// Reads the register of which this node has stored a record, in order to become the home.
    fn replace_home(
        &mut self,
        record: Box<JobRecord>,
        home: NodeId,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let job = record.spec.id;
        let is_former = !record.holders.has(self.first.node);
        if is_former && record.holders.are_mostly(&self.expelled) {
            // No majority can answer, and the record may be older than an end that this node knows.
            self.held.discard(job);
            out.push(Effect::Forget(job));
            return;
        }
        self.read_register(record, now, out);
        if let Some(entry) = self.entries.get_mut(&job) {
            entry.relieves = Some(home);
        }
    }

    /// The jobs of a home that have ended, the latest first.
    fn ended_of(&self, home: NodeId) -> impl Iterator<Item = (JobId, &Replica)> {
        let me = self.first.node;
        let is_of = move |it: &Replica| it.home == home && it.holders.nodes.contains(&me);
        self.held.ended().filter(move |(_, replica)| is_of(replica))
    }

    /// Asks the homes of doubted jobs, until they answer.
    pub(super) fn ask_homes(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let due = self.doubted.iter().filter(|(_, at)| **at <= now).map(|(job, _)| *job);
        for job in due.take(TAKE_OVER_MAX).collect::<Vec<_>>() {
            let replica = self.held.latest(job);
            match replica.filter(|replica| !self.gone.contains_key(&replica.home)) {
                Some(replica) => {
                    let question = Message::ask_home(self.first.node, replica.secret);
                    out.push(Effect::Send(replica.home, job, question));
                    self.doubted.insert(job, now + REPLACE_AFTER);
                }
                None => _ = self.doubted.remove(&job),
            }
        }
    }

    /// A holder asks whether this node knows that it is the home of a job, or the home answers.
    /// If it does not know the job, it has an old disk and is replaced.
    pub(super) fn on_doubt(
        &mut self,
        from: NodeId,
        job: JobId,
        message: &Message,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        if let Message::Prepare { ballot, secret } = *message {
            let known = self.held.latest(job).filter(|replica| replica.secret == secret);
            let ended = known.filter(|replica| replica.ended).cloned();
            let answer = match self.entries.contains_key(&job) {
                _ if self.held.has_removed(job) => Message::Ended,
                true => Message::Conflict { ballot, promised: ballot },
                false => {
                    Message::Promise { ballot, accepted: ended.map(|replica| (ballot, replica)) }
                }
            };
            out.push(Effect::Send(from, job, answer));
            self.release_holder((from, job, secret), out);
            self.repeat_last_write(job, secret, now, out);
            return;
        }
        let Some(replica) = self.held.latest(job) else {
            self.on_reminded(job, message, out);
            return;
        };
        if replica.home != from || !self.doubted.contains_key(&job) {
            return;
        }
        self.doubted.remove(&job);
        let Message::Promise { ballot, accepted } = message else { return };
        let is_forgotten = accepted.is_none() && !replica.ended;
        let relieves = is_forgotten || self.held.has_url(job);
        let record = relieves.then(|| record(replica)).flatten();
        match accepted {
            None if replica.ended => {
                let accepted = Some((*ballot, replica.clone()));
                out.push(Effect::Send(from, job, Message::Promise { ballot: *ballot, accepted }));
                let older = self.ended_of(from).skip_while(|(it, _)| *it != job).nth(1);
                if let Some((older, secret)) = older.map(|(job, replica)| (job, replica.secret)) {
                    let question = Message::ask_home(self.first.node, secret);
                    out.push(Effect::Send(from, older, question));
                    self.doubted.insert(older, now + REPLACE_AFTER);
                }
            }
            // The only news about an ended job is that its notification has been sent.
            Some((_, latest)) if replica.ended && !is_notified_since(replica, latest) => {}
            Some((_, latest)) if latest.secret == replica.secret && is_small(latest) => {
                self.held.learn(self.first.node, job, latest.clone());
            }
            _ => {}
        }
        if let Some(record) = record {
            self.replace_home(record, from, now, out);
        }
    }

    /// Writes the last record of a job again. The holder that asks about it may have confirmed that
    /// record and then got an old disk, which still has the URL for notifications.
    fn repeat_last_write(
        &mut self,
        job: JobId,
        secret: u64,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entries.get_mut(&job) else { return };
        let record = &entry.record;
        let had_url = record.is_final() && record.spec.notify.is_some();
        if entry.role == Role::Home && had_url && record.spec.secret == secret {
            entry.next.get_or_insert_with(|| (record.clone(), Vec::new()));
            self.write_next(job, now, out);
        }
    }

    /// A holder sends the record of a job that has ended. This node was its home and does not know
    /// it any more.
    fn on_reminded(&mut self, job: JobId, message: &Message, out: &mut Outbox<Effect>) {
        let Message::Promise { accepted: Some((_, replica)), .. } = message else { return };
        let is_forgotten = replica.home == self.first.node
            && replica.ended
            // Anybody can send such records, and they must not push out all others.
            && self.reminded < self.shown_max
            && !self.entries.contains_key(&job)
            && !self.held.has_removed(job);
        let mut record = record(replica).filter(|record| is_forgotten && record.spec.id == job);
        if let Some(record) = record.as_mut().filter(|record| record.owes_notification()) {
            // No majority has confirmed the record, so this node does not call its URL.
            record.spec.notify = None;
        }
        self.reminded += usize::from(record.is_some());
        out.extend(record.map(|record| Effect::Tell(JobInput::Recall(record))));
    }

    /// Remembers that a job has ended whose record was removed.
    pub(super) fn remember_ended(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        out.extend(self.held.remember_ended(job).map(Effect::Forget));
        let (register, to) = (Box::new(Register::removed()), self.first.node);
        out.push(Effect::Store { job, register, to, answer: Message::Ended });
    }

    /// Another holder of a job says that it has ended long ago. This node was away then.
    pub(super) fn on_ended_before(&mut self, from: NodeId, job: JobId, out: &mut Outbox<Effect>) {
        let entry = self.entries.get(&job);
        let known = entry.map(|entry| entry.writer.holders());
        let known = known.or_else(|| Some(&self.held.latest(job)?.holders));
        let is_holder = known.is_some_and(|holders| holders.has(from));
        if from != self.first.node && is_holder && entry.is_none_or(|it| it.role != Role::Home) {
            self.doubted.remove(&job);
            self.held.discard(job);
            self.remember_ended(job, out);
            self.step_down(job, out);
        }
    }
}

/// Whether a later record of an ended job says that its notification has been sent.
fn is_notified_since(own: &Replica, latest: &Replica) -> bool {
    own.owes_notification && latest.ended && !latest.owes_notification
}

/// The place of a node among those that may replace the home, from 1.
pub(super) fn turn(me: NodeId, replica: &Replica) -> u32 {
    let others = replica.holders.nodes.iter().filter(|holder| **holder != replica.home);
    others.take_while(|holder| **holder != me).count() as u32 + 1
}
