//! Machines that do not know all that was done in their name: another one has the same identity, or
//! they were started from an old disk. A job can run twice if its node is one of them, or a holder
//! of its record: that one can then be a part of two majorities.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::model::id::JobId;
use gpuvine::model::task::TaskId;

use super::Fact;

#[derive(Debug, Default)]
pub(super) struct StaleMachines {
    machines: BTreeSet<usize>,
    /// The machines that can be the home of each job.
    homes: BTreeMap<JobId, BTreeSet<usize>>,
    /// The job that each batch, or each task on several nodes, is a part of.
    wholes: BTreeMap<JobId, JobId>,
    /// Tasks whose outcomes were deleted, and where.
    given_up: BTreeSet<(usize, TaskId)>,
    /// Those of them that their machine has forgotten since.
    forgotten: BTreeSet<TaskId>,
}

impl StaleMachines {
    pub(super) fn see(&mut self, fact: &Fact<'_>) {
        match fact {
            Fact::Copied { original, copy } => self.machines.extend([*original, *copy]),
            Fact::OldDisk { machine } => _ = self.machines.insert(*machine),
            Fact::Cut { job, batch } => _ = self.wholes.insert(*job, batch.array),
            Fact::Joined { job, gang, .. } => _ = self.wholes.insert(*job, *gang),
            Fact::Holds { machine, job } => {
                _ = self.homes.entry(*job).or_default().insert(*machine);
            }
            Fact::GivenUp { machine, task } => _ = self.given_up.insert((*machine, *task)),
            Fact::Boots { machine } => {
                let here = self.given_up.iter().filter(|(at, _)| at == machine);
                self.forgotten.extend(here.map(|(_, task)| *task));
            }
            Fact::Submitted { homes, job, .. } => {
                self.homes.entry(*job).or_default().extend(*homes);
            }
            _ => {}
        }
    }

    /// Whether a job that ran on this machine may run again.
    pub(super) fn allow_second_run(&self, job: JobId, machine: usize) -> bool {
        self.machines.contains(&machine) || self.include_home(job)
    }

    /// Whether the machine that ran a task does not know that any more.
    pub(super) fn have_forgotten(&self, task: TaskId) -> bool {
        self.forgotten.contains(&task)
    }

    /// Whether a home of a job is one of them.
    pub(super) fn include_home(&self, job: JobId) -> bool {
        let whole = self.wholes.get(&job).unwrap_or(&job);
        self.homes.get(whole).into_iter().flatten().any(|home| self.machines.contains(home))
    }
}
