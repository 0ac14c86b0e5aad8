//! The record of an array: which elements have ended, and the batches that run.
//!
//! A batch is a job of its own that only its home knows. The record of the array contains all
//! batches that may be running, so that one write is enough for many elements.

mod batch;
mod tally;

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::batch::BatchRecord;
use self::tally::Tally;
use super::giving_way::Resumed;
use super::{JobRecord, Rejection};
use crate::model::array::Tries;
use crate::model::array::{NUMBER_BITS, PLACES_MAX};
use crate::model::cbor::is_default;
use crate::model::exit_status::ExitStatus;
use crate::model::id::{Attempt, JobId, NodeId, OrderKey};
use crate::model::task::{AttemptId, TaskId};
use crate::model::time::WallTime;

/// Most separate runs of elements that wait, and most elements that are cancelled later. The record
/// must stay small.
const RUNS_MAX: usize = 2_000;

/// About how many elements can be in batches or wait to run again, if they may start again. The
/// record needs an entry for each that has failed. To stay within this limit, batches get smaller.
const RETRIED_MAX: u32 = 2_000;

/// Most separate runs of failed or cancelled elements that the record names. Further ones are only
/// counted.
const FAILURES_MAX: usize = 2_000;

/// Elements next to each other that ended in the same way: the position of the first one, and their
/// number.
type FailedRun = (u32, u32, ExitStatus);

/// How far an array is.
#[serde_with::apply(Option => #[serde(default, skip_serializing_if = "Option::is_none")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ArrayProgress {
    /// The elements that no batch has: the position of the first one and their number, in order.
    open: Vec<(u32, u32)>,
    /// Those of them that have run before, by their position.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    retried: BTreeMap<u32, Tries>,
    /// By position.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) resumed: BTreeMap<u32, Resumed>,
    /// Elements that their user cancelled while a batch had them. They are not started again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unwanted: Vec<u32>,
    /// Elements that ended with exit code 0.
    pub succeeded: u32,
    /// Elements that ended otherwise.
    pub failed: u32,
    /// Elements that were cancelled, or can never start.
    pub cancelled: u32,
    /// These, in order, as far as there is room: the position of the first one and their number.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    cancelled_runs: Vec<(u32, u32)>,
    /// The elements that failed, in order, as far as there is room.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    failed_runs: Vec<FailedRun>,
    /// The highest exit code.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exit_code: i32,
    /// How many batches there were.
    batches: u64,
    /// The latest place in the queue that one of them got. The next ones follow it.
    pub(super) key: Option<OrderKey>,
    /// When the first batch was started, in wall-clock time.
    pub started: Option<WallTime>,
    /// Why no further element can start.
    pub rejection: Option<Rejection>,
    /// Where the latest batches ended, for the next home: the output of their elements is there.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    places: VecDeque<EndedBatch>,
    /// The nodes of these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<NodeId>,
    /// One for each of these nodes, unless an earlier version has written the record.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tallies: Vec<Tally>,
    /// The batches that may be running. Only in stored records: in memory, they are jobs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) running: Vec<BatchRecord>,
}

/// The position of the first element of a batch, how many have ended, the number of the batch, its
/// attempt, and its node in [`ArrayProgress::nodes`].
type EndedBatch = (u32, u32, u64, Attempt, u16);

impl ArrayProgress {
    /// An array of this many elements, of which none has started.
    pub(super) fn new(elements: u32) -> Self {
        Self { open: vec![(0, elements)], ..Self::default() }
    }

    /// Whether it can be that of an array with this many elements. Another member may have written
    /// it.
    pub(super) fn is_valid(&self, elements: u32) -> bool {
        let is_within =
            |(first, count): (u32, u32)| u64::from(first) + u64::from(count) <= u64::from(elements);
        let failed = self.failed_runs.iter().map(|(first, count, _)| (*first, *count));
        let named: u64 = failed.clone().map(|(_, count)| u64::from(count)).sum();
        let cancelled = self.cancelled_runs.iter().copied();
        let running = self.running.iter().map(BatchRecord::elements);
        let open: u64 = self.open.iter().map(|(_, count)| u64::from(*count)).sum();
        let ended = [self.succeeded, self.failed, self.cancelled].map(u64::from);
        self.open.iter().copied().chain(failed).chain(cancelled).chain(running).all(is_within)
            && self.batches < 1 << NUMBER_BITS
            && self.places.iter().all(|(_, _, number, ..)| *number <= self.batches)
            && self.cancelled >= count(&self.cancelled_runs)
            && named <= self.failed.into()
            && open + ended.iter().sum::<u64>() <= elements.into()
    }

    /// Whether more elements can be cancelled one by one.
    fn has_room(&self) -> bool {
        self.open.len() + self.unwanted.len() < RUNS_MAX
    }

    /// How many elements no batch has.
    pub fn open(&self) -> u32 {
        count(&self.open)
    }

    /// These elements: the position of the first one of each run, and their number.
    pub(crate) fn open_runs(&self) -> &[(u32, u32)] {
        &self.open
    }

    /// The same for the cancelled elements, as far as there is room.
    pub(crate) fn cancelled_runs(&self) -> &[(u32, u32)] {
        &self.cancelled_runs
    }

    /// Whether no batch has the element at this position.
    pub fn is_open(&self, position: u32) -> bool {
        self.open.iter().any(|(first, count)| (*first..first + count).contains(&position))
    }

    /// How often the element at this position has run before, if no batch has it.
    pub fn waits(&self, position: u32) -> Option<Tries> {
        self.is_open(position).then(|| self.retried.get(&position).copied().unwrap_or_default())
    }

    /// The size of the next batch, so that there is room for [`RETRIED_MAX`] elements if all fail.
    /// `taken`: how many are in batches.
    pub(super) fn room_to_retry(&self, taken: u32) -> u32 {
        // The batches after it need room, too.
        RETRIED_MAX.saturating_sub(taken + self.retried.len() as u32) / 8
    }

    /// Takes the next elements, at most `count`, which are next to each other and have run equally
    /// often.
    pub(super) fn take(&mut self, count: u32) -> Option<(u32, u32, Tries)> {
        let (first, left) = self.open.first_mut()?;
        let start = *first;
        let tries = self.retried.get(&start).copied();
        let is_alike = |position: &u32| self.retried.get(position).copied() == tries;
        let count = (start..start + count.min(*left)).take_while(is_alike).count() as u32;
        (*first, *left) = (start + count, *left - count);
        if *left == 0 {
            self.open.remove(0);
        }
        if tries.is_some() {
            (start..start + count).for_each(|position| _ = self.retried.remove(&position));
        }
        Some((start, count, tries.unwrap_or_default()))
    }

    /// These elements have to start, or start again. Those that their user has cancelled meanwhile
    /// never do.
    pub(super) fn give_back(&mut self, first: u32, count: u32, tries: Tries) {
        if count == 0 {
            return;
        }
        if tries != Tries::default() {
            self.retried.extend((first..first + count).map(|position| (position, tries)));
        }
        insert(&mut self.open, first, count);
        let returned = |position: &mut u32| (first..first + count).contains(position);
        for position in self.unwanted.extract_if(.., returned).collect::<Vec<_>>() {
            self.cancel(position);
        }
    }

    /// Cancels the element at this position if no batch has it. Returns whether it was cancelled.
    pub(super) fn cancel(&mut self, position: u32) -> bool {
        let holds = |(first, count): &(u32, u32)| (*first..first + count).contains(&position);
        let at = self.open.iter().position(holds).filter(|_| self.has_room());
        let Some(at) = at else { return false };
        let (first, count) = self.open[at];
        let parts = [(first, position - first), (position + 1, first + count - position - 1)];
        self.open.splice(at..=at, parts.into_iter().filter(|(_, count)| *count > 0));
        self.retried.remove(&position);
        self.record_cancelled(position, 1);
        true
    }

    /// Cancels the element at this position unless its batch starts it. Returns whether that is
    /// new.
    pub(super) fn cancel_later(&mut self, position: u32) -> bool {
        let is_new = !self.unwanted.contains(&position) && self.has_room();
        self.unwanted.extend(is_new.then_some(position));
        is_new
    }

    /// Cancels all elements that no batch has.
    pub(super) fn cancel_rest(&mut self) {
        for (first, count) in std::mem::take(&mut self.open) {
            self.record_cancelled(first, count);
        }
        self.retried.clear();
    }

    /// The positions of the elements that a user has cancelled, as far as the record names them.
    fn cancelled_by_user(&self) -> impl Iterator<Item = u32> {
        // A rejection cancels elements, too.
        let runs = if self.rejection.is_none() { &self.cancelled_runs[..] } else { &[] };
        let ended = runs.iter().flat_map(|(first, count)| *first..first + count);
        let stopped = self.running.iter().filter_map(BatchRecord::cancelled_element);
        ended.chain(stopped).chain(self.unwanted.iter().copied())
    }

    /// Whether the element at this position waits, or a stored batch has it, and it is wanted.
    fn may_run(&self, position: u32) -> bool {
        let is_taken = self.running.iter().any(|batch| batch.may_run(position));
        self.is_open(position) || is_taken && !self.unwanted.contains(&position)
    }

    fn record_cancelled(&mut self, first: u32, count: u32) {
        self.cancelled += count;
        self.resumed.retain(|position, _| !(first..first + count).contains(position));
        insert(&mut self.cancelled_runs, first, count);
        self.cancelled_runs.truncate(FAILURES_MAX);
    }

    /// Whether the element at this position was cancelled, or can never start. `None` if it is one
    /// of those that the record does not name.
    pub fn is_cancelled(&self, position: u32) -> Option<bool> {
        let holds = |(first, count): &(u32, u32)| (*first..first + count).contains(&position);
        let is_named = self.cancelled_runs.iter().any(holds);
        (is_named || self.cancelled == count(&self.cancelled_runs)).then_some(is_named)
    }

    /// A batch has ended on this node.
    pub(super) fn record_place(&mut self, first: u32, count: u32, task: AttemptId, node: NodeId) {
        let known = self.nodes.iter().position(|known| *known == node);
        let at = known.unwrap_or_else(|| {
            self.nodes.push(node);
            self.nodes.len() - 1
        });
        let number = task.job.bits() & ((1 << NUMBER_BITS) - 1);
        // Without a number for the node, the place is not known.
        let place = u16::try_from(at).map(|at| (first, count, number, task.attempt, at));
        self.places.extend(place.ok());
        if self.places.len() > PLACES_MAX {
            self.places.pop_front();
        }
    }

    /// The element at this position has ended and does not start again.
    fn record_end(&mut self, position: u32, status: ExitStatus) {
        self.resumed.remove(&position);
        if status == ExitStatus::SUCCESS {
            self.succeeded += 1;
            return;
        }
        self.failed += 1;
        self.exit_code = self.exit_code.max(status.exit_code().max(1));
        let at = self.failed_runs.partition_point(|(first, ..)| *first < position);
        self.failed_runs.insert(at, (position, 1, status));
        self.failed_runs.dedup_by(|next, before| {
            let is_next = before.0 + before.1 == next.0 && before.2 == next.2;
            before.1 += if is_next { next.1 } else { 0 };
            is_next
        });
        self.failed_runs.truncate(FAILURES_MAX);
    }

    /// How the element at this position has failed, if that is known.
    pub fn failure(&self, position: u32) -> Option<ExitStatus> {
        let holds = |(first, count, _): &&FailedRun| (*first..first + count).contains(&position);
        self.failed_runs.iter().find(holds).map(|(.., status)| *status)
    }

    /// The positions of the elements that failed in each way, in runs with their number. If there
    /// are very many runs, some are missing.
    pub fn failures(&self) -> BTreeMap<ExitStatus, Vec<(u32, u32)>> {
        let mut failures = BTreeMap::<_, Vec<_>>::new();
        for (first, count, status) in &self.failed_runs {
            failures.entry(*status).or_default().push((*first, *count));
        }
        failures
    }

    /// How many failed elements are missing there.
    pub fn unnamed_failures(&self) -> u32 {
        self.failed - self.failed_runs.iter().map(|(_, count, _)| count).sum::<u32>()
    }

    /// An id for the next batch of an array. They grow, because of two requests with the same place
    /// in the queue, the lower id comes first.
    pub(super) fn next_id(&mut self, array: JobId) -> JobId {
        self.batches += 1;
        batch_id(array, self.batches)
    }
}

/// The number of elements in these runs.
fn count(runs: &[(u32, u32)]) -> u32 {
    runs.iter().fold(0, |sum, (_, count)| sum.saturating_add(*count))
}

/// Adds a run of elements and joins it with its neighbours.
fn insert(runs: &mut Vec<(u32, u32)>, first: u32, count: u32) {
    let at = runs.partition_point(|(other, _)| *other < first);
    runs.insert(at, (first, count));
    runs.dedup_by(|next, before| {
        let is_next = before.0 + before.1 == next.0;
        before.1 += if is_next { next.1 } else { 0 };
        is_next
    });
}

pub(super) fn batch_id(array: JobId, number: u64) -> JobId {
    JobId::from_bits(family(array).bits().wrapping_add(number))
}

/// What the ids of all batches of an array have in common.
pub(super) fn family(array: JobId) -> JobId {
    let hash = Sha256::digest(array.bits().to_le_bytes());
    let hash = hash.first_chunk().map_or(0, |bits| u64::from_le_bytes(*bits));
    JobId::from_bits(hash << NUMBER_BITS)
}

impl JobRecord {
    /// Where the element at this position of an array has run, the first attempt first: the task,
    /// its node, and the number of the element in the task.
    pub fn places_of(&self, position: u32) -> Vec<(TaskId, NodeId, u32)> {
        let Some(progress) = &self.progress else { return Vec::new() };
        let place = |(first, count, number, attempt, node): &EndedBatch| {
            let place = position.checked_sub(*first).filter(|place| place < count)?;
            let task = AttemptId { job: batch_id(self.spec.id, *number), attempt: *attempt };
            Some((task.task(0), *progress.nodes.get(usize::from(*node))?, place))
        };
        progress.places.iter().filter_map(place).collect()
    }

    /// The nodes that have been offered a task of a stored record, and have not answered.
    pub(crate) fn offered_to(&self) -> impl Iterator<Item = NodeId> {
        let batches =
            self.progress.iter().flat_map(|array| &array.running).map(|batch| &batch.state);
        let ranks = self.gang.iter().flat_map(|gang| &gang.others).map(|rank| &rank.state);
        batches.chain(ranks).chain([&self.state]).filter_map(|state| match state {
            super::JobState::Starting { grant } => Some(grant.node),
            _ => None,
        })
    }

    /// Where the results of a job are. `None` until it has ended.
    #[cfg(feature = "daemon")]
    pub(crate) fn whereabouts(&self) -> Option<crate::model::pipeline::Whereabouts> {
        use crate::model::array::BATCH_MAX;
        use crate::model::compat::sentences::Sentence;
        use crate::model::pipeline::Ran;

        self.state.ended_at()?;
        let Some(progress) = &self.progress else {
            let super::JobState::Ended { outcome, place: Some(place), .. } = &self.state else {
                return Some(Ok(Vec::new()));
            };
            if outcome.is_lost() {
                return Some(Err(Sentence::LostWithNode.with("")));
            }
            // A node of 0.3 takes these for runs of one element, of which the last one counts.
            let mut tasks = Vec::new();
            for (rank, node) in (0..).zip([place.node].into_iter().chain(self.other_nodes())) {
                let task = super::task_of_rank(self.task(), rank);
                tasks.insert(0, Ran { task, node, elements: 0..1 });
            }
            return Some(Ok(tasks));
        };
        let ran = |(first, count, number, attempt, node): &EndedBatch| {
            Some(Ran {
                task: AttemptId { job: batch_id(self.spec.id, *number), attempt: *attempt }.task(0),
                node: *progress.nodes.get(usize::from(*node))?,
                elements: *first..first.saturating_add(*count),
            })
        };
        let mut tasks: Vec<Ran> = progress.places.iter().filter_map(ran).collect();

        // The node of a task may be gone if all its elements were lost, or have run again.
        let mut later = std::collections::BTreeSet::new();
        tasks.reverse();
        tasks.retain(|task| {
            let last =
                task.elements.clone().take(BATCH_MAX as usize).filter(|it| later.insert(*it));
            last.filter(|it| progress.failure(*it) != Some(ExitStatus::Lost)).count() > 0
        });
        let succeeded = later.iter().filter(|it| progress.failure(**it).is_none());
        if progress.places.len() >= PLACES_MAX && succeeded.count() < progress.succeeded as usize {
            return Some(Err(format!("an array remembers only {PLACES_MAX} of its tasks")));
        }
        tasks.reverse();
        Some(Ok(tasks))
    }

    /// The batches of an array in the order in which they were cut, without the first `known` ones.
    pub fn batches_after(&self, known: u64) -> impl Iterator<Item = JobId> {
        let last = self.progress.as_ref().map_or(0, |progress| progress.batches);
        let array = self.spec.id;
        (known + 1..=last).map(move |number| batch_id(array, number))
    }

    /// What a batch has run that ended under an earlier home: the position of its first element,
    /// and how many there were.
    pub fn ran_in(&self, batch: JobId) -> Option<(u32, u32)> {
        let number = batch.bits() & ((1 << NUMBER_BITS) - 1);
        let places = &self.progress.as_ref()?.places;
        let (first, count, ..) = places.iter().rev().find(|batch| batch.2 == number)?;
        Some((*first, *count))
    }

    /// Whether the numbers of an array fit together.
    pub(super) fn is_valid(&self) -> bool {
        // The next homes and attempts count on from these.
        if !self.has_valid_gang() || self.epoch.max(self.attempt.attempt.0) > 1 << 62 {
            return false;
        }
        match (&self.spec.array, &self.progress) {
            (Some(array), Some(progress)) => progress.is_valid(array.indexes.len()),
            (array, progress) => array.is_none() && progress.is_none(),
        }
    }

    /// The indexes of the elements that are cancelled later.
    pub(super) fn unwanted_elements(&self) -> Vec<u32> {
        let (Some(array), Some(progress)) = (&self.spec.array, &self.progress) else {
            return Vec::new();
        };
        progress.unwanted.iter().filter_map(|position| array.indexes.get(*position)).collect()
    }

    /// The indexes of the elements that a user has cancelled, and that `other` may still run.
    pub(super) fn elements_cancelled_only_here(&self, other: &Self) -> Vec<u32> {
        let (Some(array), Some(own), Some(other)) =
            (&self.spec.array, &self.progress, &other.progress)
        else {
            return Vec::new();
        };
        let missed = own.cancelled_by_user().filter(|position| other.may_run(*position));
        missed.filter_map(|position| array.indexes.get(position)).collect()
    }

    /// Whether the user has cancelled the element at this position of an array, which a batch has.
    pub fn is_unwanted(&self, position: u32) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.unwanted.contains(&position))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Whatever is taken, given back and cancelled in any order: each element is open, taken or
        /// cancelled.
        #[test]
        fn no_element_is_lost_or_doubled(
            steps in proptest::collection::vec((0..4_u8, 0..20_u32), 0..100),
        ) {
            let mut progress = ArrayProgress::new(20);
            let mut taken: Vec<(u32, u32, Tries)> = Vec::new();
            for (kind, number) in steps {
                match kind {
                    0 => taken.extend(progress.take(number.max(1))),
                    1 if !taken.is_empty() => {
                        let (first, count, tries) = taken.remove(number as usize % taken.len());
                        let failed = ExitStatus::Code(1);
                        let tries = if number % 2 == 0 { tries } else { tries.again(failed) };
                        progress.give_back(first, count, tries);
                    }
                    2 => _ = progress.cancel(number),
                    3 if !progress.is_open(number) => {
                        let is_taken = |(first, count, _): &(u32, u32, Tries)| {
                            (*first..first + count).contains(&number)
                        };
                        if taken.iter().any(is_taken) {
                            let _ = progress.cancel_later(number);
                        }
                    }
                    _ => {}
                }
                let in_batches: u32 = taken.iter().map(|(_, count, _)| count).sum();
                prop_assert_eq!(progress.open() + in_batches + progress.cancelled, 20);
                let open = progress.open.windows(2).all(|it| it[0].0 + it[0].1 < it[1].0);
                prop_assert!(open, "{:?}", progress.open);
                prop_assert!(progress.retried.keys().all(|position| progress.is_open(*position)));
            }
        }
    }
}
