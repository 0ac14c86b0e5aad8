//! Rules 3 and 13 of the design: only its user stops a task, unless its job is preemptible.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::model::id::JobId;

use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    cancelled: BTreeSet<JobId>,
    preemptible: BTreeSet<JobId>,
    with_input: BTreeSet<JobId>,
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
                self.with_input.extend((temper.input > 0).then_some(*job));
            }
            Fact::GivesWay { task }
                if !self.preemptible.contains(self.arrays.get(&task.job).unwrap_or(&task.job)) =>
            {
                return Err(format!("{task} is told to give way but has not agreed"));
            }
            Fact::Stopping { task } => {
                let job = self.arrays.get(&task.job).unwrap_or(&task.job);
                // An earlier attempt may have read the input, and the task must not do without it.
                let may_lack_input = task.attempt.0 > 1 && self.with_input.contains(job);
                if !self.cancelled.contains(job) && !may_lack_input {
                    return Err(format!("{task} is told to stop but was not cancelled"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
