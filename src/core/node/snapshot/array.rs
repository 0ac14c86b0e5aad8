//! Arrays and their elements as users see them.

use serde::{Deserialize, Serialize};

use super::{JobPlace, JobReason, JobSnapshot, JobStatus};
use crate::core::jobs::{ArrayProgress, EarlierAttempt, JobRecord, JobState};
use crate::core::node::Node;
use crate::model::array::{Array, Batch, Indexes};
use crate::model::command_line::RunningElements;
use crate::model::exit_status::ExitStatus;
use crate::model::id::{Attempt, JobId};
use crate::model::stream::Offsets;
use crate::model::task::Outcome;
use crate::model::time::Instant;

/// Most running tasks of an array whose elements are named. A larger mesh is shown without names.
const NAMED_TASKS_MAX: usize = 128;

/// How far an array is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArraySnapshot {
    /// Its indexes.
    pub spec: Array,
    /// Elements that have not started yet.
    pub waiting: u32,
    /// Elements that are running or about to start.
    pub running: u32,
    /// Elements that ended with exit code 0.
    pub succeeded: u32,
    /// Elements that ended otherwise.
    pub failed: u32,
    /// Elements that were cancelled, or can never start.
    pub cancelled: u32,
    /// The indexes of the elements that failed in each way.
    pub failures: Vec<(ExitStatus, Indexes)>,
    /// How many failed elements are not in `failures`, because there are too many.
    pub unnamed_failures: u32,
    /// Running elements whose output can be read already. See [`OutputSearch`].
    pub readable: u32,
    /// Which elements are in which state.
    #[doc(hidden)]
    pub positions: ElementPositions,
}

impl ArraySnapshot {
    /// Whether elements wait because as many as its `%N` allows are running.
    pub(super) fn is_throttled(&self) -> bool {
        let waits = self.positions.waiting.iter().any(|(_, count)| *count > 0);
        waits && self.spec.at_once.is_some_and(|most| self.running >= most)
    }
}

/// Runs of elements: the position of the first one, and their number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct ElementPositions {
    pub waiting: Vec<(u32, u32)>,
    pub running: Vec<(u32, u32)>,
    pub cancelled: Vec<(u32, u32)>,
}

/// Elements of one task whose output can be read, in the order in which they have run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElementsWithOutput {
    /// Their indexes.
    pub indexes: Vec<u32>,
    /// Whether they have ended.
    pub ended: bool,
    /// How many bytes each has written, if that is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub written: Vec<Offsets>,
}

/// How far a search for the elements with output is. It is repeated when the array has changed.
#[derive(Clone, Debug, Default)]
pub struct OutputSearch {
    /// How many batches it has seen.
    seen: u64,
    /// Those of them that had not ended.
    open: Vec<JobId>,
}

/// One element of an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElementSnapshot {
    /// The array.
    pub array: JobId,
    /// The index of the element.
    pub index: u32,
    /// The number of its attempt.
    pub attempt: u64,
    /// Where its output starts in that of its task.
    pub output_from: Offsets,
    /// Where it ends, once the element has ended.
    pub output_to: Option<Offsets>,
    /// Its number in its task, if only the node of the task knows where its output is.
    pub number: Option<u32>,
}

fn waits(batch: &JobRecord) -> bool {
    matches!(batch.state, JobState::Waiting { .. })
}

/// Whether the output of the last element of a batch can be read while it runs.
fn shows_last(batch: &JobRecord) -> bool {
    matches!(batch.state, JobState::Running { .. })
        && batch.spec.batch.as_ref().is_some_and(Batch::runs_last)
}

/// The positions of the elements of a batch whose output can be read now, and how much each has
/// written if that is known.
fn readable(record: &JobRecord) -> (Vec<u32>, Vec<Offsets>) {
    let Some(Batch { first, count, last_from, .. }) = record.spec.batch else {
        return Default::default();
    };
    let last = first + count - 1;
    match &record.state {
        JobState::Ended { outcome: Outcome::Batch { ended }, .. } => {
            let mut before = Offsets::default();
            let written = ended.iter().map(|end| {
                let (stdout, stderr) = (end.stdout, end.stderr);
                let start = std::mem::replace(&mut before, Offsets { stdout, stderr });
                let (stdout, stderr) =
                    (stdout.saturating_sub(start.stdout), stderr.saturating_sub(start.stderr));
                Offsets { stdout, stderr }
            });
            let written = written.collect();
            ((first..first + ended.len() as u32).collect(), written)
        }
        // It is not known where the output of each element ends. The first one has it all.
        JobState::Ended { place: Some(_), .. } if last_from.is_some() && count > 1 => {
            (vec![first, last], Vec::new())
        }
        JobState::Ended { place: Some(_), .. } => (vec![first], Vec::new()),
        _ if shows_last(record) => (vec![last], Vec::new()),
        _ => Default::default(),
    }
}

impl Node {
    /// The elements of an array whose output can be read, without those that this search has found
    /// before. An element may still be found twice.
    pub fn elements_with_output(
        &self,
        array: JobId,
        search: &mut OutputSearch,
    ) -> Vec<ElementsWithOutput> {
        let Some(record) = self.jobs.find(array) else { return Vec::new() };
        let Some(Array { indexes, .. }) = &record.spec.array else { return Vec::new() };
        let known = search.open.len();
        search.open.extend(record.batches_after(search.seen));
        search.seen += (search.open.len() - known) as u64;
        let mut found = Vec::new();
        search.open.retain(|id| {
            let batch = self.jobs.find(*id);
            let (positions, written) = match batch {
                // The elements may have more output when they start again.
                Some(batch) if record.spec.may_restart() => (readable(batch).0, Vec::new()),
                Some(batch) => readable(batch),
                None => {
                    let ran = record.ran_in(*id);
                    if ran.is_none() && record.copy_of.is_some() && !record.state.is_ended() {
                        // A copy does not contain the batches that wait.
                        return true;
                    }
                    let (first, count) = ran.unwrap_or_default();
                    ((first..first.saturating_add(count)).collect(), Vec::new())
                }
            };
            let indexes = positions.into_iter().filter_map(|position| indexes.get(position));
            let ended = batch.is_none_or(|batch| batch.state.is_ended());
            found.push(ElementsWithOutput { indexes: indexes.collect(), ended, written });
            !ended
        });
        found.retain(|found| !found.indexes.is_empty());
        found
    }

    /// A batch of an array that waits for GPUs.
    pub(super) fn waiting_batch(&self, array: JobId) -> Option<&JobRecord> {
        self.jobs.batches(array).find(|batch| waits(batch))
    }

    /// Whether an array has elements that are running or about to start.
    pub(super) fn has_running_batch(&self, array: JobId) -> bool {
        self.jobs.batches(array).any(|batch| !waits(batch))
    }

    /// Whether an array counts as running. An idle service does, because it waits for nothing.
    pub(super) fn is_under_way(&self, JobRecord { spec, state, .. }: &JobRecord) -> bool {
        let waits =
            || self.waiting_batch(spec.id).is_some() || self.jobs.blocked(spec.id).is_some();
        self.has_running_batch(spec.id) || spec.service().is_some() && !state.is_ended() && !waits()
    }

    /// Where the elements of an array run. `None` for another job, or if none runs.
    pub(super) fn running_elements(&self, record: &JobRecord) -> Option<Box<RunningElements>> {
        let indexes = &record.spec.array.as_ref()?.indexes;
        let mut running = RunningElements::default();
        // Several elements may share a GPU.
        let mut gpus = std::collections::BTreeSet::new();
        for record in self.jobs.batches(record.spec.id) {
            let (JobState::Running { place, .. }, Some(batch)) =
                (&record.state, &record.spec.batch)
            else {
                continue;
            };
            gpus.extend(&place.gpus);
            if let Err(at) = running.nodes.binary_search(&place.name) {
                running.nodes.insert(at, place.name.clone());
            }

            let first = indexes.get(batch.first);
            let last = indexes.get(batch.first + batch.count.saturating_sub(1));
            if running.tasks.len() < NAMED_TASKS_MAX {
                running
                    .tasks
                    .extend(first.zip(last).map(|(first, last)| (record.spec.id, first, last)));
            }
        }
        running.gpus = gpus.len();
        (!running.nodes.is_empty()).then(|| Box::new(running))
    }

    pub(super) fn array_snapshot(&self, record: &JobRecord) -> Option<ArraySnapshot> {
        let (spec, progress) = (record.spec.array.clone()?, record.progress.as_deref()?);
        let running = self.jobs.batches(record.spec.id).filter(|batch| !waits(batch)).count();
        let &ArrayProgress { succeeded, failed, cancelled, .. } = progress;
        let left = spec.indexes.len().saturating_sub(succeeded + failed + cancelled);
        let running = left.min(running as u32);
        let readable = self.jobs.batches(record.spec.id).filter(|batch| shows_last(batch)).count();
        let failures = progress.failures().into_iter();
        let failures = failures.map(|(status, runs)| (status, spec.indexes.of_runs(runs)));
        let mut positions = ElementPositions {
            waiting: progress.open_runs().to_vec(),
            running: Vec::new(),
            cancelled: progress.cancelled_runs().to_vec(),
        };
        if record.state.is_ended() {
            positions.cancelled.append(&mut positions.waiting);
        }
        for record in self.jobs.batches(record.spec.id) {
            let runs = if waits(record) { &mut positions.waiting } else { &mut positions.running };
            runs.extend(record.spec.batch.iter().map(|batch| (batch.first, batch.count)));
        }
        Some(ArraySnapshot {
            positions,
            failures: failures.collect(),
            unnamed_failures: progress.unnamed_failures(),
            spec,
            waiting: left - running,
            readable: readable as u32,
            running,
            succeeded,
            failed,
            cancelled,
        })
    }

    /// One element of an array of this home, as it is or was in its latest attempt or in this one;
    /// or one task of a job over several nodes. `None` if there is no such element or attempt.
    pub fn element_snapshot(
        &self,
        array: JobId,
        index: u32,
        attempt: Option<u64>,
        now: Instant,
    ) -> Option<JobSnapshot> {
        let record = self.jobs.find(array)?;
        if record.spec.gang.is_some() {
            let task = self.rank_snapshot(record, index, now)?;
            return match attempt.filter(|attempt| *attempt != task.attempt().0) {
                Some(earlier) => task.at_end_of(earlier),
                None => Some(task),
            };
        }
        let position = record.spec.array.as_ref()?.indexes.position(index)?;
        let batches = self.jobs.batches_of(array, position);
        let waits = record.progress.as_ref()?.waits(position);
        // Of the batches that an earlier home has followed, only the places are known.
        let places = record.places_of(position);
        let (last, has_ended) = match (waits, batches.last()) {
            (Some(tries), _) => (tries.all() + 1, false),
            // Another home may have followed later attempts.
            (None, Some(batch)) if batch.state.is_ended() => {
                (attempt_of(batch).max(places.len() as u64), true)
            }
            (None, Some(batch)) => (attempt_of(batch), false),
            (None, None) => (places.len().max(1) as u64, true),
        };
        let (wants_latest, attempt) = (attempt.is_none(), attempt.unwrap_or(last));
        let batch = batches.iter().copied().find(|batch| attempt_of(batch) == attempt);
        let later = (last - u64::from(!has_ended)).checked_sub(attempt);
        let place = later.and_then(|later| places.iter().rev().nth(later as usize)).copied();
        if batch.is_none() && place.is_none() && attempt != last {
            return None;
        }
        let (output_from, output_to) = (Offsets::default(), None);
        let number = place.map(|(.., number)| number).filter(|_| batch.is_none());
        let element = ElementSnapshot { array, index, attempt, output_from, output_to, number };
        let mut job = match batch {
            Some(batch) => self.element_of(batch, position, element, now),
            None => self.element_without_batch(record, position, element, now),
        };
        if let Some((task, node, _)) = place.filter(|_| batch.is_none()) {
            job.place = Some(JobPlace { node: self.node_ref(node, now), gpus: Vec::new() });
            job.task = task;
        }
        if attempt < last && batch.is_none() {
            // It would not have started again otherwise.
            (job.state, job.reason, job.exit_code) = (JobStatus::Failed, None, None);
        }
        let has_failed = matches!(job.state, JobStatus::Failed | JobStatus::Lost);
        if wants_latest && has_failed && may_start_again(record, position) {
            (job.state, job.reason) = (JobStatus::Running, None);
            (job.exit_code, job.ended) = (None, None);
        }
        let earlier = batches.into_iter().filter(|batch| attempt_of(batch) < attempt);
        let earlier = earlier.filter_map(|batch| earlier_attempt(batch, position)).collect();
        let mut command_line = record.spec.command_line.as_deref().cloned();
        if let Some(line) = &mut command_line {
            let count = batch.and_then(|batch| Some(batch.spec.batch.as_ref()?.count));
            line.details.shares_task = count != Some(1);
        }
        let mut job = JobSnapshot { earlier, array: None, command_line, ..job };
        self.note_enforced_share(&mut job);
        if record.is_unwanted(position) && !job.state.is_ended() {
            job.reason = Some(JobReason::Cancelling);
        }
        Some(job)
    }

    /// An element whose batch is running or has ended.
    fn element_of(
        &self,
        record: &JobRecord,
        position: u32,
        mut element: ElementSnapshot,
        now: Instant,
    ) -> JobSnapshot {
        let mut job = self.job_snapshot(record, now);
        let Some(batch) = &record.spec.batch else { return job };
        let at = (position - batch.first) as usize;
        let is_last = at + 1 == batch.count as usize;
        match &record.state {
            JobState::Ended { outcome: Outcome::Batch { ended }, .. } => {
                let ends = |at: usize| {
                    let Some(end) = ended.get(at) else { return Offsets::default() };
                    Offsets { stdout: end.stdout, stderr: end.stderr }
                };
                element.output_from = at.checked_sub(1).map(ends).unwrap_or_default();
                element.output_to = Some(ends(at));
                let status = ended.get(at).map_or(ExitStatus::SUCCESS, |end| end.status);
                // Only the last one was still running then.
                let is_cancelled = record.cancelled && at + 1 == ended.len();
                job = has_ended(job, status, is_cancelled);
            }
            // Its task was lost: only where the output of the last element starts may be known.
            JobState::Ended { .. } => {
                let start = batch.last_from.map(|(stdout, stderr)| Offsets { stdout, stderr });
                match start.filter(|_| batch.count > 1) {
                    Some(start) if is_last => element.output_from = start,
                    start => element.output_to = start,
                }
            }
            JobState::Running { .. } if batch.count > 1 => match batch.last_from {
                Some((stdout, stderr)) if is_last => {
                    element.output_from = Offsets { stdout, stderr };
                }
                // How far they are is known only to the executor. It tells when the batch ends.
                _ => {
                    job.state = JobStatus::Starting;
                    let node = job.place.as_ref().map(|place| place.node.clone());
                    let starting = node.map(|node| JobReason::Starting { node, first: None });
                    job.reason = job.reason.or(starting);
                }
            },
            _ => {}
        }
        JobSnapshot { element: Some(element), ..job }
    }

    /// An element that waits, or whose batch is not known here any more.
    fn element_without_batch(
        &self,
        record: &JobRecord,
        position: u32,
        element: ElementSnapshot,
        now: Instant,
    ) -> JobSnapshot {
        let mut job = self.job_snapshot(record, now);
        let started = job.started.take();
        let is_open = record.progress.as_ref().is_some_and(|it| it.is_open(position));
        if is_open && record.state.is_ended() {
            // The whole array was rejected or cancelled before any batch had this element.
            return JobSnapshot { element: Some(element), ..job };
        }
        // Those of the array.
        (job.reason, job.exit_code, job.ended) = (None, None, None);
        let Some(progress) = &record.progress else { return job };
        if is_open {
            let reason = self.reason_to_wait(record, job.only_on.clone(), now);
            let (state, element) = (JobStatus::Waiting, Some(element));
            return JobSnapshot { state, reason, element, ..job };
        }
        let has_run = element.number.is_some();
        job.started = started.filter(|_| has_run);
        job.element = Some(element);
        let failure = progress.failure(position);
        let has_succeeded = failure.is_none() && progress.unnamed_failures() == 0;
        (job.state, job.reason) = match (progress.is_cancelled(position), &progress.rejection) {
            (Some(true), Some(why)) => {
                (JobStatus::Rejected, Some(self.rejection(why.clone(), now)))
            }
            (Some(true), None) if has_run => (JobStatus::Cancelled, None),
            (Some(true), None) => (JobStatus::Cancelled, Some(JobReason::CancelledEarly)),
            (Some(false), _) if has_succeeded => return has_ended(job, ExitStatus::SUCCESS, false),
            (..) => match failure {
                Some(status) => return has_ended(job, status, false),
                None => (JobStatus::Unknown, None),
            },
        };
        job
    }
}

/// Whether the home of an array may start an element again whose attempt has failed. A submitter
/// hears of the end of a batch before its copy of the array says what becomes of the elements.
fn may_start_again(array: &JobRecord, position: u32) -> bool {
    let is_undecided = |progress: &ArrayProgress| {
        let has_failed = progress.failure(position).is_some() || progress.unnamed_failures() > 0;
        let is_cancelled = progress.is_cancelled(position) != Some(false);
        progress.is_open(position) || !has_failed && !is_cancelled
    };
    array.copy_of.is_some()
        && !array.state.is_ended()
        && array.spec.may_restart()
        && array.progress.as_deref().is_some_and(is_undecided)
}

/// The number of the attempt that a batch is for its elements.
fn attempt_of(batch: &JobRecord) -> u64 {
    batch.restarts() + 1
}

/// An attempt of an element that has ended with this batch.
fn earlier_attempt(batch: &JobRecord, position: u32) -> Option<EarlierAttempt> {
    let JobState::Ended { outcome, place, started, at } = &batch.state else { return None };
    let first = batch.spec.batch.as_ref()?.first;
    let outcome = match outcome {
        Outcome::Batch { ended } => describe(ended.get((position - first) as usize)?.status),
        outcome => outcome.clone(),
    };
    let (attempt, place) = (Attempt(attempt_of(batch)), place.clone()?);
    let (others, failed_on) = (Vec::new(), None);
    Some(EarlierAttempt { attempt, place, others, failed_on, started: *started, outcome, at: *at })
}

/// An element that has ended like this.
fn has_ended(job: JobSnapshot, status: ExitStatus, is_cancelled: bool) -> JobSnapshot {
    let state = match status {
        ExitStatus::SUCCESS => JobStatus::Succeeded,
        ExitStatus::Lost => JobStatus::Lost,
        _ if is_cancelled => JobStatus::Cancelled,
        _ => JobStatus::Failed,
    };
    let reason = Some(JobReason::Ended(describe(status)));
    JobSnapshot { state, exit_code: Some(status.exit_code()), reason, ..job }
}

/// The outcome of an element, of which only the status is known.
fn describe(status: ExitStatus) -> Outcome {
    match status {
        ExitStatus::Code(code) => Outcome::Exited { code },
        ExitStatus::Lost => Outcome::Lost { why: "its node did not tell how it ended".into() },
        ExitStatus::Requeued => Outcome::requeued(),
        ExitStatus::Signal(signal) => Outcome::Signaled { signal },
        ExitStatus::TimeLimit => Outcome::failed("time limit reached".into()),
    }
}
