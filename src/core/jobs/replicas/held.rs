//! The registers that this node stores, its own and those of other homes. If there are too many,
//! those of ended jobs are removed first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{HOLDERS, RECORD_MAX, record};
use crate::core::jobs::array::family;
use crate::core::jobs::register::Register;
use crate::model::array::family_of;
use crate::model::data::DATA_MAX;
use crate::model::id::{JobId, NodeId};
use crate::model::replica::{Message, Replica};

/// Most registers on one node. Those of jobs that ended long ago are removed first.
const REGISTERS_MAX: usize = 30_000;

/// Bytes that the jobs of one other node may take here. Enough for thousands of jobs.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// The least that a register counts, so that the jobs of one node take a third of the places.
const REGISTER_BYTES: usize = 3 * BYTES_MAX / REGISTERS_MAX;

/// Most jobs of which a node remembers only that they have ended.
const REMOVED_MAX: usize = 200_000;

/// What a register without a value counts.
const EMPTY_BYTES: usize = 32 * 1024;

/// Higher ballots are refused, so that there is always another one.
const NUMBER_MAX: u64 = 1 << 60;

/// The same for registers without a value, which anybody can write to. Their ballots must leave
/// enough for the home of the job, if this node becomes a holder.
const EMPTY_NUMBER_MAX: u64 = 1 << 40;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Held {
    registers: BTreeMap<JobId, Box<Kept>>,
    /// Bytes of the jobs of each node.
    bytes: BTreeMap<NodeId, usize>,
    /// Jobs that can be removed, oldest first: they have ended, or other nodes hold them now.
    removable: VecDeque<JobId>,
    /// How many of them are kept while there is room; all if `None`.
    pub(super) removable_max: Option<usize>,
    /// Jobs that have ended, and whose registers were removed. Otherwise a holder that was away at
    /// their end could start them again.
    removed: BTreeSet<JobId>,
    /// The jobs by what the ids of their batches have in common, if they are arrays.
    families: BTreeMap<JobId, JobId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Kept {
    register: Register,
    /// The node whose limit it counts for.
    payer: NodeId,
    /// A later value that this node has read from others. It is not part of the register: this node
    /// has not accepted it.
    read: Option<Replica>,
}

/// Whether another node may store this here.
pub(super) fn is_small(replica: &Replica) -> bool {
    replica.record.len() <= RECORD_MAX
        && replica.holders.all().count() <= 2 * HOLDERS
        && replica.data.len() <= DATA_MAX + 1
}

impl Kept {
    fn latest(&self) -> Option<&Replica> {
        self.read.as_ref().or_else(|| self.register.replica())
    }

    fn is_removable(&self, me: NodeId) -> bool {
        let holds = |replica: &Replica| replica.holders.has(me);
        self.latest().is_some_and(|replica| replica.ended || !holds(replica))
    }

    /// One without a value counts as much as many jobs: anybody can create it.
    fn size(&self) -> usize {
        let value = self.register.replica();
        value.map_or(EMPTY_BYTES, |it| it.record.len().max(REGISTER_BYTES))
    }
}

impl Held {
    pub(super) fn is_empty(&self) -> bool {
        self.registers.is_empty()
    }

    pub(super) fn get(&self, job: JobId) -> Option<&Register> {
        self.registers.get(&job).map(|kept| &kept.register)
    }

    /// What is known of a job here.
    pub(super) fn latest(&self, job: JobId) -> Option<&Replica> {
        self.registers.get(&job)?.latest()
    }

    /// The job to which a batch belongs, if it is an array.
    pub(super) fn array_of(&self, batch: JobId) -> Option<JobId> {
        self.families.get(&family_of(batch)).copied()
    }

    /// All jobs, with what is known of them here.
    fn all(&self) -> impl Iterator<Item = (JobId, &Replica)> {
        self.registers.iter().filter_map(|(job, it)| Some((*job, it.latest()?)))
    }

    /// The jobs that have not ended.
    pub(super) fn unended(&self) -> impl Iterator<Item = (JobId, &Replica)> {
        self.all().filter(|(_, replica)| !replica.ended)
    }

    /// The same with the ended jobs that have a notification left to send, or a URL to remove here.
    pub(super) fn in_need_of_home(&self) -> impl Iterator<Item = (JobId, &Replica)> {
        self.all().filter(|(job, it)| !it.ended || it.owes_notification || self.has_url(*job))
    }

    /// Whether this node has the URL for the notifications of a job on disk. That record may not
    /// name it as a holder: with an old disk, a node does not know that it has become one again.
    pub(super) fn has_url(&self, job: JobId) -> bool {
        let stored = self.get(job).and_then(Register::replica);
        let stored = stored.filter(|it| !it.ended || it.owes_notification);
        stored.is_some_and(record::notifies)
    }

    /// The jobs with such a URL, among those that a filter picks.
    pub(super) fn with_url(
        &self,
        is_picked: impl Fn(&Replica) -> bool,
    ) -> impl Iterator<Item = (JobId, &Replica)> {
        self.all().filter(move |(job, replica)| is_picked(replica) && self.has_url(*job))
    }

    /// The jobs that have ended, the latest first.
    pub(super) fn ended(&self) -> impl Iterator<Item = (JobId, &Replica)> {
        let jobs = self.removable.iter().rev();
        let replicas = jobs.filter_map(|job| Some((*job, self.registers.get(job)?.latest()?)));
        replicas.filter(|(_, replica)| replica.ended)
    }

    /// A majority has told this node about a later value.
    pub(super) fn learn(&mut self, me: NodeId, job: JobId, latest: Replica) {
        if let Some(kept) = self.registers.get(&job).cloned() {
            self.insert(me, job, Kept { read: Some(latest), ..*kept });
        }
    }

    /// Answers a writer. `None` if this node does not store the job for it. The limits do not hold
    /// for `me`, this node.
    pub(super) fn answer(
        &mut self,
        me: NodeId,
        from: NodeId,
        job: JobId,
        message: Message,
    ) -> Option<Message> {
        if self.removed.contains(&job) {
            return Some(Message::Ended);
        }
        let (ballot, secret, replica) = match &message {
            Message::Accept { ballot, replica } => (ballot, replica.secret, Some(replica)),
            Message::Prepare { ballot, secret } => (ballot, *secret, None),
            _ => return None,
        };
        let known = self.registers.get(&job).and_then(|kept| kept.register.replica());
        if known.is_some_and(|known| known.secret != secret) && job == JobId::from_secret(secret) {
            // Somebody else has forged a record.
            self.discard(job);
        }
        let mut register = self.get(job).cloned().unwrap_or_default();
        if ballot.node != from
            || ballot.number > NUMBER_MAX
            || replica.or_else(|| register.replica()).is_none() && ballot.number > EMPTY_NUMBER_MAX
            || !(from == me || replica.is_none_or(is_small))
            || register.replica().is_some_and(|known| known.secret != secret)
        {
            return None;
        }
        let answer = register.answer(message)?;
        self.replace(me, job, from, register).then_some(answer)
    }

    /// A register from before the daemon's restart.
    pub(super) fn recall(&mut self, me: NodeId, job: JobId, register: Register) {
        let payer = register.replica().map_or(me, |replica| replica.home);
        self.insert(me, job, Kept { register, payer, read: None });
    }

    /// Stores a register, if there is room.
    fn replace(&mut self, me: NodeId, job: JobId, from: NodeId, register: Register) -> bool {
        let before = self.registers.get(&job).map(Box::as_ref);
        let (freed, payer) = before.map_or((0, from), |before| (before.size(), before.payer));
        let is_same = |kept: &&Kept| kept.register.replica() == register.replica();
        let read = before.filter(is_same).and_then(|kept| kept.read.clone());
        let kept = Kept { register, payer, read };
        let used = self.bytes.get(&payer).copied().unwrap_or_default();
        let is_full = before.is_none() && self.registers.len() >= REGISTERS_MAX;
        // What is known already may grow a little, so that waiting jobs can start.
        let limit = if before.is_some() { BYTES_MAX * 5 / 4 } else { BYTES_MAX };
        let has_room = used - freed + kept.size() <= limit || kept.size() <= freed;
        if from != me && (is_full || !has_room) {
            return false;
        }
        self.insert(me, job, kept);
        true
    }

    fn insert(&mut self, me: NodeId, job: JobId, kept: Kept) {
        let was_removable = self.remove(job).is_some_and(|before| before.is_removable(me));
        match kept.is_removable(me) {
            true if !was_removable => self.removable.push_back(job),
            // This node was chosen as a holder again.
            false if was_removable => self.removable.retain(|it| *it != job),
            _ => {}
        }
        *self.bytes.entry(kept.payer).or_default() += kept.size();
        self.families.insert(family(job), job);
        self.registers.insert(job, Box::new(kept));
    }

    fn remove(&mut self, job: JobId) -> Option<Box<Kept>> {
        let kept = self.registers.remove(&job)?;
        self.families.remove(&family(job));
        *self.bytes.entry(kept.payer).or_default() -= kept.size();
        Some(kept)
    }

    /// Whether a job has ended, and its register was removed.
    pub(super) fn has_removed(&self, job: JobId) -> bool {
        self.removed.contains(&job)
    }

    /// Removes the register of a job, whatever it says.
    pub(super) fn discard(&mut self, job: JobId) {
        self.remove(job);
        self.removable.retain(|it| *it != job);
    }

    /// Remembers that a job has ended whose register was removed. If there are too many, this
    /// returns one that is not remembered any more. Their ids are random.
    pub(super) fn remember_ended(&mut self, job: JobId) -> Option<JobId> {
        let next = self.removed.range(job..).next().or_else(|| self.removed.first()).copied();
        self.removed.insert(job);
        next.filter(|next| self.removed.len() > REMOVED_MAX && self.removed.remove(next))
    }

    /// Removes the oldest job that can be removed, if there is little room for another one from
    /// this node. Returns whether that job has surely ended: a forged record proves nothing.
    pub(super) fn remove_excess(&mut self, from: NodeId) -> Option<(JobId, bool)> {
        let is_full = self.registers.len() >= REGISTERS_MAX
            || self.removable_max.is_some_and(|max| self.removable.len() > max);
        let has_many = self.bytes.get(&from).is_some_and(|bytes| *bytes > BYTES_MAX / 4 * 3);
        let is_from = |job: &JobId| self.registers.get(job).is_some_and(|it| it.payer == from);
        let at = match (is_full, has_many) {
            (true, _) => 0,
            (false, true) => self.removable.iter().position(is_from)?,
            (false, false) => return None,
        };
        let job = self.removable.remove(at)?;
        let removed = self.remove(job);
        let is_over = |it: &Replica| it.ended && job == JobId::from_secret(it.secret);
        Some((job, removed.is_some_and(|it| it.latest().is_some_and(is_over))))
    }
}
