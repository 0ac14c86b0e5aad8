//! The rules of the model of records.

use gpuvine::core::jobs::{JobRecord, JobState};
use gpuvine::model::cbor;
use gpuvine::model::replica::{Ballot, Holders, Replica};
use gpuvine::model::task::Outcome;
use serde::Deserialize;

use super::{ATTEMPTS, Task};
use crate::exhaustive::checker::broken;
use crate::sim::invariants::Violation;

/// A write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Write {
    pub(super) ballot: Ballot,
    replica: Replica,
    /// How far the job is: the attempt, and its progress.
    progress: (u64, u8),
    outcome: Option<Outcome>,
}

/// The part of a replica's record that the rules compare.
#[derive(Deserialize)]
struct Whole {
    record: JobRecord,
}

impl Write {
    pub(super) fn new(ballot: Ballot, replica: Replica) -> Result<Self, Violation> {
        let Ok(Whole { record }) = cbor::decode(&replica.record) else {
            return broken("records_are_readable", format!("write {}", ballot.number));
        };
        let (progress, outcome) = match record.state {
            JobState::Waiting { .. } => (0, None),
            JobState::Starting { .. } => (1, None),
            JobState::Running { .. } => (2, None),
            JobState::Ended { outcome, .. } => (3, Some(outcome)),
            JobState::Rejected { .. } => (3, None),
        };
        Ok(Self { ballot, replica, progress: (record.attempt.attempt.0, progress), outcome })
    }

    pub(super) fn holders(&self) -> &Holders {
        &self.replica.holders
    }

    pub(super) fn is_before(&self, other: &Self) -> bool {
        self.ballot < other.ballot
    }

    /// Compares it with another write that a home relied on.
    pub(super) fn agrees(&self, other: &Self) -> Result<(), Violation> {
        let (first, second) = if self.is_before(other) { (self, other) } else { (other, self) };
        let (one, two) = (first.ballot.number, second.ballot.number);
        let (before, after) = (&first.replica, &second.replica);
        if before.epoch == after.epoch && before.home != after.home {
            return broken("one_home_per_epoch", format!("epoch {} has two", after.epoch));
        }
        let is_other = first.outcome.is_some() && first.outcome != second.outcome;
        if first.progress > second.progress || before.epoch > after.epoch || is_other {
            let what = format!("write {two} does not follow from write {one}");
            return broken("acknowledged_is_kept", what);
        }
        Ok(())
    }
}

/// Checks that a task may start.
pub(super) fn may_start(tasks: &[Task], task: usize) -> Result<(), Violation> {
    let attempt = task % ATTEMPTS + 1;
    if tasks.contains(&Task::Alive) {
        return broken("one_attempt_at_a_time", format!("attempt {attempt} is not alone"));
    }
    if tasks.iter().any(|other| matches!(other, Task::Ended | Task::Acknowledged)) {
        return broken("no_second_run", format!("attempt {attempt} starts after the job's end"));
    }
    Ok(())
}
