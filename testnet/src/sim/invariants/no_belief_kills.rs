//! Rules 3 and 13 of the design: only its user stops a task, unless its job is preemptible.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::model::id::JobId;
use gpuvine::model::task::TaskId;

use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    cancelled: BTreeSet<JobId>,
    preemptible: BTreeSet<JobId>,
    /// The first attempt of each job that has read input.
    first_reader: BTreeMap<JobId, TaskId>,
    /// The array of each batch.
    arrays: BTreeMap<JobId, JobId>,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Cancelled { job } => _ = self.cancelled.insert(*job),
            Fact::Cut { job, batch } => _ = self.arrays.insert(*job, batch.array),
            // Its home stops the others if one fails.
            Fact::Joined { job, gang, .. } => {
                self.cancelled.insert(*job);
                if self.preemptible.contains(gang) {
                    self.preemptible.insert(*job);
                }
            }
            Fact::Submitted { job, temper, .. } => {
                // See `replicas_drain_first`.
                self.cancelled.extend(temper.is_service.then_some(*job));
                self.preemptible.extend(temper.grace_secs.map(|_| *job));
            }
            Fact::Read { task, output: None, .. } => {
                self.first_reader.entry(task.job).or_insert(*task);
            }
            Fact::GivesWay { task }
                if !self.preemptible.contains(self.arrays.get(&task.job).unwrap_or(&task.job)) =>
            {
                return Err(format!("{task} is told to give way but has not agreed"));
            }
            Fact::Stopping { task } => {
                let job = self.arrays.get(&task.job).unwrap_or(&task.job);
                // A task must not do without the input that an earlier attempt has read.
                let reader = self.first_reader.get(job);
                let lacks_input = reader.is_some_and(|reader| reader.attempt < task.attempt);
                if !self.cancelled.contains(job) && !lacks_input {
                    return Err(format!("{task} is told to stop but was not cancelled"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
