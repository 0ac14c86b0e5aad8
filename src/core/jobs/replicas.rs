//! Keeps the records of detached jobs on three nodes, so that a job survives its home.
//! The holders are always-on nodes; two of those are a home and a standby (`standby.rs`).
//!
//! It stands between the jobs of this home and the daemon. A record is first written to a majority
//! of the job's holders ([`register`](super::register)), and only then does anything happen that
//! depends on it: an offer, a stored outcome, and with it the acknowledgement of the executor. So
//! no attempt can start that a later home does not know.
//!
//! If the home of a job is gone for a while, the next holder becomes its home. The node that
//! submitted the job takes it back when it returns. Both first read the register from a majority,
//! so a home that does not know yet that it was replaced cannot start anything. A home replaces
//! holders that are gone. If too few nodes are left for that, it waits for them, and later does
//! without them.
//!
//! A home that is not always on chooses holders without itself, and asks the first one to replace
//! it in the same way (`relieving.rs`). It then only keeps a copy of the record (`following.rs`).
//!
//! In: effects of the jobs, messages of other holders, which nodes are up. Out: effects that may be
//! performed now, messages, registers to store, and news for the jobs.

mod answers;
mod entry;
mod events;
mod expelled;
mod files;
mod following;
mod forgotten;
mod held;
mod mending;
mod record;
mod relieving;
mod retiring;
mod returning;
mod standby;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use self::entry::{Entry, Role, is_offer};
pub use self::events::{Effect, Input};
pub use self::files::HeldFiles;
use self::following::Following;
use self::held::Held;
use self::record::replica;
pub use self::record::{fits, owner, record};
use self::retiring::Retiring;
use self::returning::Replaced;
use self::standby::Standby;
use super::register::{Progress, Register, Writer};
use super::{Effect as JobEffect, Input as JobInput, JobRecord};
use crate::model::backoff::Backoff;
use crate::model::id::{Incarnation, JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Ballot, Holders, Replica};
use crate::model::time::{Duration, Instant, earliest};
use crate::model::timers::Timers;

/// How many nodes store the record of a job. Any two of them know everything.
pub const HOLDERS: usize = 3;

/// Bytes of a record from another node. Enough for an array in which everything happens that its
/// record mentions. A holder does not answer if it is larger, and the job could not continue.
const RECORD_MAX: usize = 768 * 1024;

/// Bytes of what a job runs, if its record is copied. It may take 2 MiB, and then only its home has
/// its record.
const TASK_MAX: usize = 128 * 1024;

/// How long a home must be gone until the next holder takes its jobs over; twice that for the last
/// one. A daemon that is updated is back sooner.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(10);

/// How long a holder must be gone until it is replaced.
const REPLACE_AFTER: Duration = Duration::from_secs(5);

/// How long a holder must be gone until a home does without it, if there is no other node. While it
/// is alone, nobody can take the job over. Longer than the restart of a large server, and shorter
/// than a laptop is closed: then the home should not need the last other node for each change.
const DO_WITHOUT_AFTER: Duration = Duration::from_mins(15);

/// When to repeat a message without an answer.
const REPEAT: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

/// How often a write is repeated before its offer is given up. Its GPUs are reserved meanwhile.
const OFFER_TRIES: u32 = 4;

/// The same for the permission to start, about a minute.
const CONFIRM_TRIES: u32 = 8;

/// How often the end of a job is sent to a holder that does not answer.
const ENDED_TRIES: u32 = 8;

/// How many jobs are taken over, or get other holders, at once. The others follow a little later.
const TAKE_OVER_MAX: usize = 256;

/// Most jobs that users find here because their home is gone: ended ones, and others.
const SHOWN_MAX: usize = 1_000;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replicas {
    /// The ballot of the first write.
    first: Ballot,
    /// The registers that this node stores, for itself and for others.
    held: Held,
    /// The jobs whose home this node is, or wants to become.
    entries: BTreeMap<JobId, Entry>,
    timers: Timers<JobId>,
    /// Nodes that are up.
    up: BTreeSet<NodeId>,
    /// Nodes that are gone, and since when.
    gone: BTreeMap<NodeId, Instant>,
    expelled: BTreeSet<NodeId>,
    /// Jobs whose home is up again, and when to ask it whether it knows them: it may have an old
    /// disk.
    doubted: BTreeMap<JobId, Instant>,
    /// Jobs whose new home lacks a cancellation that this node has stored.
    replaced: BTreeMap<JobId, Replaced>,
    /// Ended jobs that users find here because their home was gone.
    shown: BTreeSet<JobId>,
    /// How many ended jobs others have sent that this home had forgotten.
    reminded: usize,
    /// Most of each of these two. They must not push the jobs of this home out of its history.
    shown_max: usize,
    /// When to look for jobs whose home or holders are gone.
    look_at: Option<Instant>,
    /// Whether to look once more after that: a node has come up since that time was set, and its
    /// report may not be here by then.
    looks_again: bool,
    /// How many jobs have got other holders since the last look.
    moved: usize,
    /// When to ask about the jobs whose URL for notifications is stored here.
    check_urls_at: Option<Instant>,
    /// Whether this node is always on.
    stays_on: bool,
    /// The jobs that this node hands over, or has handed over.
    following: Following,
    standby: Standby,
    retiring: Retiring,
}

impl Replicas {
    /// Creates the replicas of a node that has just started.
    pub fn new(me: NodeId, incarnation: Incarnation) -> Self {
        Self {
            first: Ballot { number: 1, node: me, incarnation },
            held: Held::default(),
            entries: BTreeMap::new(),
            timers: Timers::default(),
            up: BTreeSet::new(),
            gone: BTreeMap::new(),
            expelled: BTreeSet::new(),
            doubted: BTreeMap::new(),
            replaced: BTreeMap::new(),
            shown: BTreeSet::new(),
            reminded: 0,
            shown_max: SHOWN_MAX,
            look_at: None,
            looks_again: false,
            moved: 0,
            check_urls_at: None,
            stays_on: false,
            following: Following::new(incarnation),
            standby: Standby::default(),
            retiring: Retiring::default(),
        }
    }

    /// The same, for a node that remembers so many of its own ended jobs.
    #[must_use]
    pub fn with_history_limit(mut self, jobs: usize) -> Self {
        self.shown_max = SHOWN_MAX.min(jobs / 10);
        self.held.removable_max = Some(jobs.saturating_mul(HOLDERS));
        self
    }

    /// When it next needs [`Input::Deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        earliest([self.timers.next(), self.look_at, self.check_urls_at, self.following.deadline()])
    }

    /// The home of a job that has not ended, as far as this node knows.
    pub fn home(&self, job: JobId) -> Option<NodeId> {
        self.held.latest(job).filter(|replica| !replica.ended).map(|replica| replica.home)
    }

    /// The same for any task, with the job whose record contains it: for a batch, its array.
    pub fn home_of(&self, job: JobId) -> Option<(JobId, NodeId)> {
        let stored = |job: JobId| Some((job, self.home(job)?));
        stored(job).or_else(|| stored(self.held.array_of(job)?))
    }

    /// Whether a job has succeeded whose record this node stores; `Some(None)` if it has not ended,
    /// as far as this node knows.
    pub fn end_of(&self, job: JobId) -> Option<Option<bool>> {
        let replica = self.held.get(job)?.replica()?;
        Some(Some(replica).filter(|it| it.ended).and_then(record).map(|it| it.has_succeeded()))
    }

    /// The nodes that must agree to a change of this home's job.
    pub fn holders(&self, job: JobId) -> Option<&Holders> {
        self.entries.get(&job).map(|entry| entry.writer.holders())
    }

    /// Whether a job's latest change may not be on a majority of its holders yet.
    pub fn is_writing(&self, job: JobId) -> bool {
        self.entries.get(&job).is_some_and(Entry::is_busy) || self.following.has_wishes(job)
    }

    /// Whether no other node is known to be the home of a job, or may have become it.
    pub(crate) fn is_home(&self, job: JobId) -> bool {
        match self.entries.get(&job) {
            Some(entry) => entry.role == Role::Home,
            None => self.held.latest(job).is_none_or(|replica| replica.home == self.first.node),
        }
    }

    /// The record that this home has written last for a job.
    pub(crate) fn written(&self, job: JobId) -> Option<&JobRecord> {
        self.entries.get(&job).map(|entry| &*entry.record)
    }

    /// The value of a job's register, as far as this node knows it.
    pub(crate) fn replica(&self, job: JobId) -> Option<&Replica> {
        self.held.latest(job)
    }

    /// Handles one input.
    pub fn handle(&mut self, input: Input, now: Instant, out: &mut Outbox<Effect>) {
        match input {
            Input::Deadline => self.on_deadline(now, out),
            Input::FilesHere(job) => self.on_files_here(job, now, out),
            Input::Following(from, job, secret, message) => {
                self.on_following((from, job, secret), message, now, out);
            }
            Input::Job(job, effect) => self.on_effect(job, effect, now, out),
            Input::NodeDown(node) => {
                self.up.remove(&node);
                self.gone.insert(node, now);
                self.excuse_all(now, out);
                self.show_ended(out);
                self.ask_again(node, now);
                self.look_later(now);
            }
            Input::Holders(job, nodes) => self.change_holders(job, nodes, false, now, out),
            Input::Move(job, nodes) => self.change_holders(job, nodes, true, now, out),
            Input::NodeExpelled(node) => self.on_expelled(node, now, out),
            Input::NodeReadmitted(node) => _ = self.expelled.remove(&node),
            Input::NodeUp(node) => self.on_node_up(node, now, out),
            Input::Recall(job, register) => self.on_recall(job, *register, now, out),
            Input::Received(from, job, message) => self.on_received(from, job, message, now, out),
            Input::StaysOn(stays_on) => self.on_stays_on(stays_on, now),
            Input::Wish(job, wish) => self.on_wish(job, wish, now, out),
        }
    }

    fn on_effect(&mut self, job: JobId, effect: JobEffect, now: Instant, out: &mut Outbox<Effect>) {
        match &effect {
            // A copy is not a part of the register.
            JobEffect::Store(record) if record.copy_of.is_some() => {}
            JobEffect::Confirm(record) if record.copy_of.is_some() => {
                self.follow(record, now);
                return;
            }
            JobEffect::Attach { .. } | JobEffect::HomeConfirmed { .. } => {
                self.confirm(job, effect, now, out);
                return;
            }
            JobEffect::Store(record) if record.spec.id == job && record.spec.origin.is_some() => {
                self.store(record.clone(), now, out);
                return;
            }
            JobEffect::Confirm(record) => {
                let mut record = record.clone();
                let has_ended = |latest: &&Replica| latest.ended || record.state.is_ended();
                if let Some(latest) = self.held.latest(job).filter(has_ended) {
                    // The jobs only know its first holders, and most of those may be gone.
                    record.holders.clone_from(&latest.holders);
                }
                self.read_register(record, now, out);
                return;
            }
            JobEffect::Changed(_) | JobEffect::Offer { .. } | JobEffect::Store(_) => {}
            _ => {
                out.push(Effect::Job(effect));
                return;
            }
        }
        match self.entries.get_mut(&job).filter(|entry| entry.is_busy()) {
            Some(Entry { next: Some((_, waiting)), .. } | Entry { current: waiting, .. }) => {
                waiting.push(effect);
            }
            None => out.push(Effect::Job(effect)),
        }
    }

    /// A home returns to a task, because it was restarted or cut off, or the executor asks whether
    /// it still is the home. Another one may have replaced it meanwhile, so it writes to the
    /// register first.
    fn confirm(&mut self, job: JobId, effect: JobEffect, now: Instant, out: &mut Outbox<Effect>) {
        let has_limit = |it: &&mut Entry| {
            it.record.spec.task.as_ref().is_some_and(|task| task.contact_limit.is_some())
        };
        // Without a limit, the node only asks whether the offer still holds.
        let is_about_offer = matches!(effect, JobEffect::HomeConfirmed { .. });
        let entry = self.entries.get_mut(&job);
        let Some(entry) = entry.filter(|it| !is_about_offer || has_limit(it)) else {
            out.push(Effect::Job(effect));
            return;
        };
        let record = &entry.record;
        let (_, waiting) = entry.next.get_or_insert_with(|| (record.clone(), Vec::new()));
        // Only the latest of each kind matters.
        let is_alike =
            |it: &JobEffect| discriminant(it) == discriminant(&effect) && it.job() == effect.job();
        waiting.retain(|it| !is_alike(it));
        waiting.push(effect);
        self.write_next(job, now, out);
    }

    /// Writes a job's new record to its register.
    fn store(&mut self, record: Box<JobRecord>, now: Instant, out: &mut Outbox<Effect>) {
        let job = record.spec.id;
        let stored = JobEffect::Store(record.clone());
        let Some(entry) = self.entries.get_mut(&job) else {
            let writer =
                Writer::create(self.first, replica(&record, self.first.node, self.stays_on));
            let entry = Entry { current: vec![stored], ..Entry::new(writer, Role::Home, record) };
            self.entries.insert(job, entry);
            self.send(job, now, out);
            return;
        };
        let cancels = record.cancelled && !entry.record.cancelled;
        // Otherwise the jobs will get the record of the home before this one.
        if entry.role == Role::Home {
            let mut waiting = match entry.next.take() {
                Some((_, waiting)) => waiting,
                None => Vec::new(),
            };
            waiting.push(stored);
            entry.next = Some((record, waiting));
            self.write_next(job, now, out);
        }
        let is_waiting = |it: &&mut Entry| it.role != Role::Home || it.next.is_some();
        if cancels && let Some(entry) = self.entries.get_mut(&job).filter(is_waiting) {
            // The holders may not answer before a restart, and its user may have been told that the
            // job does not start. The records that wait for them would undo that.
            let cancelled = JobRecord { cancelled: true, ..*entry.record.clone() };
            entry.current.retain(|it| !matches!(it, JobEffect::Store(old) if old.spec.id == job));
            out.push(Effect::Job(JobEffect::Store(Box::new(cancelled))));
        }
    }

    /// Writes the next record of a job, unless a write goes on. The end of a job does not wait for
    /// the disk of this node: if that is full, the others must not run a job that was refused here.
    fn write_next(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let me = self.first.node;
        let can_write = |it: &&mut Entry| {
            let ends = it.next.as_ref().is_some_and(|(record, _)| record.state.is_ended());
            !it.writer.is_busy() || ends && it.writer.is_chosen()
        };
        let Some(entry) = self.entries.get_mut(&job).filter(can_write) else { return };
        if let Some((mut record, later)) = entry.next.take() {
            entry.current.retain_mut(|effect| !is_offer(effect));
            let waiting = std::mem::take(&mut entry.current).into_iter().chain(later).collect();
            // The jobs do not know about changes of these.
            record.holders.clone_from(&entry.record.holders);
            if record.mandate.is_none() && !record.is_final() {
                record.mandate.clone_from(&entry.record.mandate);
            }
            entry.wished_in_record = entry.wished;
            entry.records_written += 1;
            entry.writer.write(replica(&record, me, self.stays_on));
            (entry.record, entry.current, entry.tries) = (record, waiting, 0);
            self.send(job, now, out);
        }
    }

    /// Finds out whether this node can be the home of a job.
    fn read_register(&mut self, record: Box<JobRecord>, now: Instant, out: &mut Outbox<Effect>) {
        let job = record.spec.id;
        if self.entries.contains_key(&job) {
            return;
        }
        let promised = self.held.get(job).and_then(Register::promised);
        let ballot = promised.map_or(self.first, |promised| self.first.above(promised));
        let writer = Writer::read(ballot, record.spec.secret, record.holders.clone());
        self.entries.insert(job, Entry::new(writer, Role::Candidate, record));
        self.send(job, now, out);
    }

    /// Sends a job's message to all holders that have not answered it, and repeats it later.
    fn send(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let Some(entry) = self.entries.get_mut(&job) else { return };
        let mut is_missing = false;
        for holder in entry.writer.holders().all() {
            if let Some(message) = entry.writer.message(holder) {
                out.push(Effect::Send(holder, job, message));
                is_missing |= !self.gone.contains_key(&holder);
            }
        }
        // Others get it when they are back.
        let repeats = is_missing || entry.writer.is_busy();
        self.timers.set(job, repeats.then(|| now + REPEAT.wait(entry.tries)));
        entry.tries += 1;
        self.excuse(job, now, out);
    }

    fn on_deadline(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        while let Some(job) = self.timers.pop(now) {
            if let Some(entry) = self.entries.get_mut(&job).filter(|it| it.tries >= OFFER_TRIES) {
                for task in entry.take_offers() {
                    out.push(Effect::Tell(JobInput::NotOffered { task }));
                }
                let later = entry.next.iter().flat_map(|(_, waiting)| waiting);
                for effect in entry.current.iter().chain(later) {
                    if let JobEffect::HomeConfirmed { task, .. } = effect
                        && entry.tries >= CONFIRM_TRIES
                    {
                        out.push(Effect::Tell(JobInput::NotConfirmed(*task)));
                    }
                }
            }
            self.send(job, now, out);
            self.forget_if_ended(job);
        }
        self.ask_due(now, out);
        if self.check_urls_at.is_some_and(|at| at <= now) {
            self.check_urls(now, out);
        }
        if self.look_at.is_some_and(|at| at <= now) {
            self.mend_and_take_over(now, out);
        }
    }

    fn on_node_up(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        self.standby.on_node_up(node, !self.up.insert(node), now);
        self.gone.remove(&node);
        self.doubt(node, now);
        self.ask_again(node, now);
        self.looks_again |= self.look_at.is_some();
        self.look_later(now);
        let mut left = Vec::new();
        for (job, entry) in &self.entries {
            left.extend(entry.former.contains(&node).then_some(*job));
            if entry.writer.holders().has(node)
                && let Some(message) = entry.writer.message(node)
            {
                out.push(Effect::Send(node, *job, message));
                if !entry.writer.is_busy() {
                    // No timer runs while only nodes that are gone lack a write, and this message
                    // may be lost, too.
                    self.timers.set(*job, Some(now + REPEAT.wait(entry.tries)));
                }
            }
        }
        left.into_iter().for_each(|job| self.tell_former(job, out));
        self.add_holder(node, now, out);
    }

    /// Records say whether their home is always on, and their holders depend on it.
    fn on_stays_on(&mut self, stays_on: bool, now: Instant) {
        if std::mem::replace(&mut self.stays_on, stays_on) != stays_on {
            self.look_later(now);
        }
    }

    fn on_recall(
        &mut self,
        job: JobId,
        register: Register,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let me = self.first.node;
        if register.is_removed() {
            out.extend(self.held.remember_ended(job).map(Effect::Forget));
            return;
        }
        if let Some(replica) = register.replica() {
            // It counts as gone until it shows that it is up.
            if replica.home != me && !self.up.contains(&replica.home) {
                self.gone.entry(replica.home).or_insert(now);
            }
            // The jobs have no record if the daemon was killed just after this one was stored.
            let is_own = replica.home == me && !replica.ended && !replica.is_handed_over();
            let own = record(replica).filter(|_| is_own);
            out.extend(own.map(|record| Effect::Tell(JobInput::Recall(record))));
            if replica.home == me && replica.owes_notification {
                // The same for an end, which may not be on a majority. This node asks itself.
                self.doubted.insert(job, now);
            }
        }
        self.held.recall(me, job, register);
        self.watch_url(job, now);
        self.look_later(now);
    }
}
