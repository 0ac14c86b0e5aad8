//! The batches of an array in its record, and what becomes of their elements.

use serde::{Deserialize, Serialize};

use crate::core::jobs::{JobRecord, JobSpec, JobState, StartOptions};
use crate::model::array::{Batch, Tries};
use crate::model::cbor::is_default;
use crate::model::change::REQUEUES_MAX;
use crate::model::exit_status::ExitStatus;
use crate::model::id::{Attempt, JobId, NodeId};
use crate::model::service::Service;
use crate::model::task::{AttemptId, Outcome, TaskSpec};

/// A batch in the record of its array.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::core::jobs) struct BatchRecord {
    id: JobId,
    first: u32,
    count: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_from: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "is_default")]
    tries: Tries,
    attempt: Attempt,
    pub(in crate::core::jobs) state: JobState,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    cancelled: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    temporary_nodes: Vec<NodeId>,
}

impl BatchRecord {
    /// The position of its first element, and their number.
    pub(super) fn elements(&self) -> (u32, u32) {
        (self.first, self.count)
    }

    /// The position of its last element, if it was stopped in order to cancel that element.
    pub(super) fn cancelled_element(&self) -> Option<u32> {
        self.cancelled.then(|| (self.first + self.count).saturating_sub(1))
    }

    pub(super) fn may_run(&self, position: u32) -> bool {
        !self.cancelled && (self.first..self.first + self.count).contains(&position)
    }
}

impl JobRecord {
    /// The record of a new batch of this array. `None` if this is not an array.
    pub(in crate::core::jobs) fn batch(
        &self,
        id: JobId,
        (first, count, tries): (u32, u32, Tries),
    ) -> Option<Self> {
        let (array, last_from) = (self.spec.id, None);
        let indexes = self.spec.array.as_ref()?.indexes.clone();
        let mut task = self.spec.task.clone();
        let results = self.progress.as_ref()?.resumed.get(&first).and_then(|it| it.results);
        if let Some(task) = task.as_mut().filter(|_| results.is_some()) {
            let mut own = TaskSpec::clone(task);
            own.carried.iter_mut().for_each(|carried| carried.latest = results);
            *task = own.into();
        }
        let spec = JobSpec {
            id,
            task,
            array: None,
            command_line: self.spec.only_requirements(),
            notify: None,
            batch: Some(Batch { array, indexes, first, count, last_from, tries }),
            start: StartOptions { retries: self.spec.start.retries, ..StartOptions::default() },
            ..self.spec.clone()
        };
        let attempt = AttemptId { job: id, attempt: Attempt(1) };
        Some(Self {
            spec,
            attempt,
            key: self.progress.as_ref()?.key,
            state: self.state.clone(),
            held: false,
            progress: None,
            gang: None,
            holders: self.holders.clone(),
            earlier: self.earlier.clone(),
            mandate: None,
            ..*self
        })
    }

    /// A batch of this array has ended. Counts its elements, and lets the others start again.
    /// An element that `lacks_results` would start from zero, and so it ends.
    pub(in crate::core::jobs) fn settle(&mut self, ended: &Self, lacks_results: bool) {
        self.count_failure(ended);
        // A service that has worked outlives a time in which no node can run it.
        let persists = self.spec.service().is_some_and(Service::is_proven);
        let (Some(progress), Some(batch)) = (&mut self.progress, &ended.spec.batch) else { return };
        let statuses: Vec<ExitStatus> = match &ended.state {
            JobState::Ended { outcome: Outcome::Batch { ended }, .. } if !ended.is_empty() => {
                ended.iter().take(batch.count as usize).map(|element| element.status).collect()
            }
            // No node could install what it needs.
            JobState::Ended { outcome: outcome @ Outcome::Failed { .. }, .. } => {
                vec![outcome.into(); batch.count as usize]
            }
            JobState::Ended { .. } => vec![ExitStatus::Lost; batch.count as usize],
            _ => Vec::new(),
        };
        if let JobState::Rejected { why, .. } = &ended.state
            && !ended.cancelled
            && !persists
        {
            progress.rejection = Some(why.clone());
        }
        let (ran, is_over) =
            (statuses.len() as u32, self.cancelled || progress.rejection.is_some());
        if let JobState::Ended { place: Some(place), .. } = &ended.state {
            progress.record_place(batch.first, ran, ended.attempt, place.node);
            for status in statuses.iter().filter(|_| !ended.cancelled && !self.cancelled) {
                progress.count_attempt(ended.node_that_ran(place), *status);
            }
        }
        let rest = batch.first + ran..batch.first + batch.count;
        let mut has_given_way = false;
        for (position, status) in (batch.first..).zip(statuses) {
            // Only the last one was still running when it was cancelled.
            let is_cancelled = ended.cancelled && position + 1 == rest.start;
            let interruptions = progress.resumed.get(&position).map_or(0, |it| it.interruptions);
            let counted =
                Tries { failed: batch.tries.failed.saturating_sub(interruptions), ..batch.tries };
            let may_start = !is_cancelled && !is_over && !lacks_results;
            let costs_no_retry = self.spec.is_preemptible() || self.spec.measures_share();
            let gave_way = status == ExitStatus::Requeued && costs_no_retry;
            // That counts even if it is cancelled, as a replica is once its gate has closed.
            has_given_way |= gave_way;
            if may_start && gave_way {
                // Beyond this, its tries would have no room for its failures.
                let counts = usize::from(interruptions) < REQUEUES_MAX;
                progress.resumed.entry(position).or_default().interruptions += u8::from(counts);
                progress.give_back(
                    position,
                    1,
                    if counts { batch.tries.again(status) } else { batch.tries },
                );
            } else if may_start && counted.after(status) < self.spec.restarts_after(status) {
                progress.give_back(position, 1, batch.tries.again(status));
            } else if is_cancelled && !matches!(status, ExitStatus::SUCCESS | ExitStatus::Lost) {
                progress.record_cancelled(position, 1);
            } else {
                progress.record_end(position, status);
            }
        }
        progress.give_back(rest.start, rest.end - rest.start, batch.tries);
        if is_over || ended.cancelled {
            // Of a batch that was cancelled, nothing is started again.
            rest.for_each(|position| _ = progress.cancel(position));
        }
        if progress.rejection.is_some() {
            progress.cancel_rest();
        }
        if let Some(at) = ended.state.ended_at().filter(|_| has_given_way) {
            self.count_interruption(at);
        }
    }

    /// The batch as its array's record contains it.
    pub(in crate::core::jobs) fn to_batch(&self) -> Option<BatchRecord> {
        let batch = self.spec.batch.as_ref()?;
        Some(BatchRecord {
            id: self.spec.id,
            first: batch.first,
            count: batch.count,
            last_from: batch.last_from,
            tries: batch.tries,
            attempt: self.attempt.attempt,
            state: self.state.clone(),
            cancelled: self.cancelled,
            temporary_nodes: self.spec.details().temporary_nodes.clone(),
        })
    }

    /// Whether a stored record names a temporary node, for the job itself or for one of its
    /// batches.
    pub(crate) fn has_temporary_nodes(&self) -> bool {
        let mut batches = self.progress.iter().flat_map(|progress| &progress.running);
        !self.spec.details().temporary_nodes.is_empty()
            || batches.any(|batch| !batch.temporary_nodes.is_empty())
    }

    /// The batches that may be running, in a stored record of an array.
    pub(in crate::core::jobs) fn running_batches(&self) -> impl Iterator<Item = JobId> {
        let running = self.progress.iter().flat_map(|progress| &progress.running);
        running.map(|batch| batch.id)
    }

    /// Takes the batches that have ended out of a stored record of an array.
    pub(in crate::core::jobs) fn drop_batches(&mut self, has_ended: impl Fn(JobId) -> bool) {
        if let Some(progress) = &mut self.progress {
            progress.running.retain(|batch| !has_ended(batch.id));
        }
    }

    /// Whether this is a batch that runs only the element at this position.
    pub(in crate::core::jobs) fn is_running_only(&self, position: u32) -> bool {
        self.spec.batch.as_ref().is_some_and(|batch| {
            let is_last = position == batch.first + batch.count - 1;
            batch.runs_last() && is_last
        })
    }

    /// Takes the batches out of a stored record of an array, as records of their own.
    pub(in crate::core::jobs) fn take_batches(&mut self) -> Vec<Self> {
        let progress = self.progress.as_mut();
        let batches = progress.map(|it| std::mem::take(&mut it.running)).unwrap_or_default();
        let record = |batch: BatchRecord| {
            let BatchRecord { id, first, count, tries, state, cancelled, .. } = batch;
            let attempt = AttemptId { job: id, attempt: batch.attempt };
            let mut record =
                Self { attempt, state, cancelled, ..self.batch(id, (first, count, tries))? };
            record.spec.batch.as_mut()?.last_from = batch.last_from;
            record.spec.set_temporary_nodes(batch.temporary_nodes);
            Some(record)
        };
        batches.into_iter().filter_map(record).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::jobs::WaitReason;
    use crate::core::jobs::array::ArrayProgress;

    /// An array of six elements, whose first three are in a batch.
    fn with_batch(cancelled: bool) -> ArrayProgress {
        let mut progress = ArrayProgress::new(6);
        let (first, count, tries) = progress.take(3).unwrap();
        progress.running.push(BatchRecord {
            id: JobId::from_bits(1),
            first,
            count,
            last_from: None,
            tries,
            attempt: Attempt(1),
            state: JobState::Waiting { reason: WaitReason::NoController },
            cancelled,
            temporary_nodes: Vec::new(),
        });
        progress
    }

    #[test]
    fn only_an_earlier_record_may_run_the_cancelled_elements() {
        let (earlier, mut later) = (with_batch(false), with_batch(true));
        assert!(later.cancel(4) && later.cancel_later(1));

        assert_eq!(Vec::from_iter(later.cancelled_by_user()), [4, 2, 1]);
        assert!(later.cancelled_by_user().all(|position| earlier.may_run(position)));
        assert!(later.cancelled_by_user().all(|position| !later.may_run(position)));
    }
}
