//! A node that is not always on hands its jobs to an always-on home, and then follows them: it
//! keeps a copy of each record, and passes on what users want changed.
//!
//! The home sends each write. This node also asks, when a holder comes or goes and once a minute,
//! because it may have slept or a message may be lost.

pub(super) mod wishes;

use std::collections::{BTreeMap, BTreeSet};

use serde_bytes::ByteBuf;

use super::HOLDERS;
use super::record::read;
use super::retiring::Retiring;
use super::{Effect, JobEffect, JobInput, JobRecord, REPEAT, Replicas};
use crate::model::cbor::decode;
use crate::model::following::{Message, WISHES_MAX, Wish};
use crate::model::id::{Incarnation, JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Ballot, Holders, Replica};
use crate::model::time::{Duration, Instant};
use crate::model::timers::Timers;

/// When to ask about a job whose home has answered.
const ASK_EVERY: Duration = Duration::from_mins(1);

/// With many jobs, the interval is at least so long for each, so that waiting costs no more.
const ASK_EVERY_EACH: Duration = Duration::from_millis(100);

/// So many records within this time mean that the link may have dropped others.
const BURST: (u32, Duration) = (512, Duration::from_secs(10));

/// The time between the questions about two jobs. A link drops messages if a thousand wait.
const PACE: Duration = Duration::from_millis(1);

/// After so many questions that the home has not answered, the other holders are asked, too.
const HOME_TRIES: u32 = 2;

/// Most bytes of a remark that are kept.
const REMARK_MAX: usize = 16 * 1024;

/// The jobs that this node hands over, or has handed over.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Following {
    jobs: BTreeMap<JobId, Followed>,
    timers: Timers<JobId>,
    /// The number of the latest wish. It begins above those of earlier starts.
    wished: u64,
    /// How many records have come without a question, and since when.
    burst: (u32, Instant),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Followed {
    /// The write that the copy shows, by the job's home. `None` while this node is the home.
    known: Option<Ballot>,
    secret: u64,
    holders: Holders,
    /// Wishes that no write is known to include.
    wishes: Vec<(u64, Wish)>,
    /// See [`Message::Ask`].
    batches: u64,
    /// While the batches arrive in several answers: where the next question starts after those.
    first_open: Option<u64>,
    remark: ByteBuf,
    /// Questions since the last answer.
    tries: u32,
    /// The holders that have answered the latest question without a record. The home stays in it:
    /// with an old disk, it never gets the register of an ended job again.
    without_record: BTreeSet<NodeId>,
}

impl Followed {
    /// Whether only other servers may know the job. A laptop that has slept may not have heard that
    /// the holders have retired.
    fn may_have_moved(&self, up: &BTreeSet<NodeId>, retiring: &Retiring) -> bool {
        self.known.is_some_and(|home| {
            !up.contains(&home.node)
                && (self.holders.all().chain([home.node]).any(|node| retiring.has(node))
                    || self.holders.all().all(|node| !up.contains(&node)))
        })
    }

    /// Notes where to continue with the batches. Those that have not ended are asked for again.
    fn note_batches(&mut self, first_open: Option<u64>, next: Option<u64>, has_more: bool) {
        let Some(next) = next else { return };
        self.first_open = self.first_open.into_iter().chain(first_open).min();
        self.batches = if has_more { next } else { self.first_open.take().unwrap_or(next) };
    }
}

impl Following {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self {
            jobs: BTreeMap::new(),
            timers: Timers::default(),
            wished: incarnation.0 << 32,
            burst: (0, Instant::ZERO),
        }
    }

    fn ask_every(&self) -> Duration {
        ASK_EVERY.max(ASK_EVERY_EACH * self.jobs.len() as u32)
    }

    /// Counts a record that has come without a question. After a burst of them, each job is asked
    /// about as soon as with few jobs.
    fn note_unasked(&mut self, now: Instant) {
        if self.ask_every() == ASK_EVERY {
            return;
        }
        if now.since(self.burst.1) > BURST.1 {
            self.burst = (0, now);
        }
        self.burst.0 += 1;
        if self.burst.0 == BURST.0 {
            for (number, job) in (0..).zip(self.jobs.keys()) {
                self.timers.hasten(*job, now + ASK_EVERY + PACE * number);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    pub(super) fn remove(&mut self, job: JobId) {
        self.jobs.remove(&job);
        self.timers.set(job, None);
    }

    /// Stops following a job of which this node becomes the home. The wishes stay.
    pub(super) fn stop(&mut self, job: JobId) {
        self.timers.set(job, None);
        if let Some(Followed { wishes, .. }) = self.jobs.remove(&job)
            && !wishes.is_empty()
        {
            self.jobs.insert(job, Followed { wishes, ..Followed::default() });
        }
    }
}

impl Replicas {
    /// What the other home of a job has last said about it for users, encoded.
    pub(crate) fn remark(&self, job: JobId) -> Option<&[u8]> {
        self.following.jobs.get(&job).map(|followed| followed.remark.as_slice())
    }

    /// The jobs that this node has handed over, each with its home.
    pub(crate) fn followed(&self) -> impl Iterator<Item = (JobId, NodeId)> {
        self.following.jobs.iter().filter_map(|(job, it)| Some((*job, it.known?.node)))
    }

    /// Asks a holder to become the home of a job, if this node is not one of its holders.
    pub(super) fn hand_over(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let entry = self.entries.get(&job).filter(|it| it.is_handed_over(self.first.node));
        let Some(entry) = entry.filter(|entry| !entry.record.state.is_ended()) else { return };
        let followed = self.following.jobs.entry(job).or_default();
        followed.secret = entry.record.spec.secret;
        followed.holders.clone_from(&entry.record.holders);
        self.ask(job, now, out);
    }

    /// Begins to follow the job of a copy.
    pub(super) fn follow(&mut self, copy: &JobRecord, now: Instant) {
        let job = copy.spec.id;
        let followed = self.following.jobs.entry(job).or_default();
        followed.known = copy.copy_of;
        followed.secret = copy.spec.secret;
        followed.holders.clone_from(&copy.holders);
        followed.tries = 0;
        self.following.timers.set(job, Some(now));
        if copy.cancelled {
            // A restart may have lost the wish.
            self.following.wish(job, Wish::Cancel { element: None, now: false });
        }
    }

    /// An always-on node has replaced this one as the home of a job.
    pub(super) fn become_follower(
        &mut self,
        mut record: Box<JobRecord>,
        ballot: Ballot,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let job = record.spec.id;
        let before = self.stop_writing(job);
        let latest = before.as_ref().map(|it| it.next.as_ref().map_or(&it.record, |(it, _)| it));
        record.cancelled |= latest.is_some_and(|latest| latest.cancelled);
        record.copy_of = Some(ballot);
        self.follow(&record, now);
        out.push(Effect::Tell(JobInput::Copy(record)));
    }

    /// A server that follows its own job has stored a write of it. With three holders it becomes
    /// the home again, unless it retires.
    pub(super) fn take_back(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let is_followed = self.following.jobs.get(&job).is_some_and(|it| it.known.is_some());
        if !is_followed || !self.takes_jobs_back() {
            return;
        }
        let replica = self.held.latest(job);
        if let Some((record, _)) =
            replica.filter(|it| it.holders.nodes.len() >= HOLDERS).and_then(read)
        {
            self.following.stop(job);
            self.read_register(record, now, out);
        }
    }

    /// A node has come or gone: asks about the jobs that it holds.
    pub(super) fn ask_again(&mut self, node: NodeId, now: Instant) {
        let Following { jobs, timers, .. } = &mut self.following;
        let is_spare = self.standby.spare(&self.up).contains(&node);
        let is_there = |followed: &Followed| {
            is_spare
                || followed.holders.has(node)
                || self.standby.is_server(node) && followed.may_have_moved(&self.up, &self.retiring)
        };
        let jobs = jobs.iter_mut().filter(|(_, followed)| is_there(followed));
        for (number, (job, followed)) in (0..).zip(jobs) {
            followed.tries = 0;
            timers.set(*job, Some(now + PACE * number));
        }
    }

    pub(super) fn ask_due(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        while let Some(job) = self.following.timers.pop(now) {
            self.ask(job, now, out);
        }
    }

    fn ask(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        self.lose_if_expelled(job, out);
        let Some(followed) = self.following.jobs.get(&job) else { return };
        let home = followed.known.map(|ballot| ballot.node);
        // A standby can follow its own job, and then asks its own register, too.
        let is_up =
            |node: &NodeId| self.up.contains(node) || self.stays_on && *node == self.first.node;
        let holders = followed.holders.all().filter(is_up);
        let mut asked: Vec<NodeId> = holders.collect();
        match (home, self.entries.get(&job)) {
            (Some(home), _) if self.up.contains(&home) && followed.tries < HOME_TRIES => {
                asked = vec![home];
            }
            // Only its answer is final while it is up, and it may have ceased to be a holder.
            (Some(home), _) if self.up.contains(&home) && !asked.contains(&home) => {
                asked.push(home);
            }
            (Some(_), _) if followed.may_have_moved(&self.up, &self.retiring) => {
                let others = self.servers_to_ask(followed.tries).into_iter();
                asked.extend(others.filter(|node| !followed.holders.has(*node)));
            }
            (Some(_), _) => {}
            // Not before the latest write: it may cancel the job.
            (None, Some(entry)) if entry.is_handed_over(self.first.node) && !entry.is_busy() => {
                asked.truncate(1);
            }
            (None, _) => asked.clear(),
        }
        if asked.is_empty() {
            return;
        }
        let Some(followed) = self.following.jobs.get_mut(&job) else { return };
        followed.without_record.retain(|node| Some(*node) == home);
        let wishes = followed.wishes.iter().take(WISHES_MAX).copied().collect();
        let question = Message::Ask { known: followed.known, wishes, batches: followed.batches };
        for node in asked {
            out.push(Effect::Following(node, job, followed.secret, question.clone()));
        }
        self.following.timers.set(job, Some(now + REPEAT.wait(followed.tries)));
        followed.tries = followed.tries.saturating_add(1);
    }

    pub(super) fn on_following(
        &mut self,
        (from, job, secret): (NodeId, JobId, u64),
        message: Message,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        if let Message::Ask { known, wishes, .. } = &message {
            self.on_old_cancellations(job, secret, wishes, out);
            self.on_asked((from, job, secret), *known, wishes, now, out);
            return;
        }
        let followed = self.following.jobs.get_mut(&job);
        let Some(followed) = followed.filter(|it| it.secret == secret && secret != 0) else {
            return;
        };
        let is_from_home = followed.known.is_some_and(|known| known.node == from);
        match message {
            Message::Batches { records, first_open, next, has_more }
                if followed.known.is_some() =>
            {
                followed.note_batches(first_open, next, has_more);
                let records: Vec<Box<JobRecord>> = decode(&records).unwrap_or_default();
                let is_of_job = |it: &JobRecord| {
                    it.spec.batch.as_ref().is_some_and(|it| it.array == job && it.is_valid())
                };
                for mut record in records.into_iter().filter(|record| is_of_job(record)) {
                    record.copy_of = followed.known;
                    out.push(Effect::Tell(JobInput::Copy(record)));
                }
                if has_more {
                    followed.tries = 0;
                    self.ask(job, now, out);
                }
            }
            Message::Record { ballot, replica, wished, is_answer } => {
                if !is_answer {
                    self.following.note_unasked(now);
                }
                if ballot.node == from {
                    self.on_confirmed(job, wished, is_answer, now, out);
                }
                if let Some(replica) = replica.filter(|it| it.secret == secret) {
                    self.on_record(from, job, (ballot, *replica), is_answer, now, out);
                }
            }
            Message::Remark(remark) if is_from_home && remark.len() <= REMARK_MAX => {
                followed.remark = remark;
                out.push(Effect::Job(JobEffect::Changed(job)));
            }
            Message::Unknown { known, has_ended } if known == followed.known => {
                if is_from_home || followed.holders.has(from) {
                    followed.without_record.insert(from);
                }
                let is_lost =
                    followed.holders.all().all(|it| followed.without_record.contains(&it));
                match known {
                    None => self.write_if_idle(job, now, out),
                    Some(_) if has_ended => self.lose(job, "it ended too long ago", out),
                    Some(_) if is_lost => self.lose(job, "its home has lost it", out),
                    Some(_) => {}
                }
            }
            _ => {}
        }
    }

    /// A home has written the wishes up to this number.
    fn on_confirmed(
        &mut self,
        job: JobId,
        wished: u64,
        is_answer: bool,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let every = self.following.ask_every();
        let followed = self.following.jobs.get_mut(&job);
        let Some(followed) = followed.filter(|it| it.known.is_some()) else { return };
        let before = followed.wishes.len();
        followed.wishes.retain(|(number, _)| *number > wished);
        let is_confirmed = followed.wishes.len() < before;
        if is_confirmed || is_answer && followed.wishes.is_empty() {
            followed.tries = 0;
            let wait = if followed.wishes.is_empty() { every } else { Duration::ZERO };
            self.following.timers.set(job, Some(now + wait));
        }
        out.extend(is_confirmed.then_some(Effect::Job(JobEffect::Changed(job))));
    }

    /// A holder tells the record that it has. Only the home knows that a majority has it, too.
    fn on_record(
        &mut self,
        from: NodeId,
        job: JobId,
        (ballot, replica): (Ballot, Replica),
        is_answer: bool,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let me = self.first.node;
        let Some(followed) = self.following.jobs.get_mut(&job) else { return };
        let Some((mut record, home_stays_on)) = read(&replica) else { return };
        // A former home may not know that the job has got other holders, and end it alone.
        let is_outdated = Some(ballot) < followed.known
            && replica.holders.are_mostly(&self.expelled)
            && !followed.holders.are_mostly(&self.expelled);
        if ballot.node != replica.home || record.spec.id != job || is_outdated {
            return;
        }
        if replica.home == me {
            // This node has taken the job back, and then got an old disk.
            if followed.known.take_if(|known| ballot > *known).is_some() {
                self.read_register(record, now, out);
            }
            return;
        }
        let Some(known) = followed.known else {
            let is_later = self.entries.get(&job).is_some_and(|it| it.record.epoch < replica.epoch);
            match self.record_to_follow(job, &replica).filter(|_| is_later && from == replica.home)
            {
                Some(record) => self.become_follower(record, ballot, now, out),
                // The write meets the later one, and this node reads the register.
                None => self.write_if_idle(job, now, out),
            }
            return;
        };
        if from == known.node && replica.home != from && ballot < known && !replica.ended {
            // The home has an old disk, from the time when it was only a holder.
            followed.without_record.insert(from);
        }
        let is_final = from == replica.home
            || !self.up.contains(&replica.home)
            || followed.without_record.contains(&replica.home);
        // Before an answer, the home has sent the batches that this node lacks.
        let is_complete = is_answer || record.spec.array.is_none();
        // A standby that has replaced a lost home may get an old disk, and then return the job.
        let is_returned = from == known.node && ballot.node != from && replica.ended && is_answer;
        let is_news = ballot > known || is_returned;
        if is_news {
            followed.known = Some(ballot);
            followed.holders.clone_from(&replica.holders);
            if ballot.node != known.node && !followed.wishes.is_empty() {
                // The pauses between the questions have grown while the job had no home.
                followed.tries = 0;
                self.following.timers.set(job, Some(now));
            }
        }
        record.copy_of = Some(ballot);
        match replica.ended {
            // Later writes say what has become of the notification.
            true if is_final && is_complete && replica.owes_notification => {}
            true if is_final && is_complete => self.following.remove(job),
            true if is_news => {
                self.following.timers.set(job, Some(now));
                return;
            }
            _ if replica.ended || ballot <= known => return,
            // That home sends nothing, and may be closed next.
            _ if !home_stays_on => {
                followed.known = None;
                record.copy_of = None;
                self.read_register(record, now, out);
                return;
            }
            _ => {}
        }
        let is_over = replica.ended && !replica.owes_notification;
        self.held.learn(me, job, replica);
        if is_over {
            self.forget_url(job, out);
        }
        out.push(Effect::Tell(JobInput::Copy(record)));
    }

    fn write_if_idle(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let me = self.first.node;
        if self.entries.get(&job).is_some_and(|it| it.is_handed_over(me) && !it.is_busy()) {
            self.write_again(job, now, out);
        }
    }

    /// Gives up a job whose home is expelled, if no holder can take it over.
    pub(super) fn lose_if_expelled(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        if let Some(Followed { known: Some(home), holders, .. }) = self.following.jobs.get(&job)
            && self.expelled.contains(&home.node)
            && holders.are_mostly(&self.expelled)
        {
            self.lose(job, "its home was expelled from the mesh", out);
        }
    }

    /// Gives up a followed job if most of its holders are expelled.
    pub(crate) fn lose_without_majority(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        if self.following.jobs.get(&job).is_some_and(|it| it.holders.are_mostly(&self.expelled)) {
            self.lose(job, "most nodes that stored it were expelled from the mesh", out);
        }
    }

    fn lose(&mut self, job: JobId, why: &str, out: &mut Outbox<Effect>) {
        self.following.remove(job);
        self.forget_url(job, out);

        let why = format!("nobody knows what became of it: {why}");
        out.push(Effect::Tell(JobInput::CopyLost(job, why)));
    }
}
