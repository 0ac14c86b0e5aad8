//! Rule 4 of the design: a job that has run is not run again, unless its user has allowed that
//! after a failure or the loss of its node, or all records of it are lost: after a power loss of
//! its node, with an old disk, or because the node could not keep the outcome any longer. Users are
//! never told that a job did not run if it did, because they would submit it again.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::jobs::{JobState, Rejection};
use gpuvine::model::id::{Attempt, JobId};
use gpuvine::model::task::{Outcome, TaskId};

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};
use crate::sim::machine::Temper;

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// The jobs that have run, and where.
    ran: BTreeMap<JobId, (TaskId, usize)>,
    /// What the users of jobs have allowed.
    tempers: BTreeMap<JobId, Temper>,
    failed: BTreeSet<TaskId>,
    interrupted: BTreeSet<TaskId>,
    /// The tasks of jobs over several nodes: their jobs, with the number of nodes.
    members: BTreeMap<JobId, (JobId, usize)>,
    /// Which of them have started in each attempt.
    started: BTreeMap<(JobId, Attempt), BTreeSet<JobId>>,
    stale: StaleMachines,
}

impl Rule {
    /// Whether a job may start again after this task.
    fn may_restart(&self, task: TaskId) -> bool {
        if let Some((job, nodes)) = self.members.get(&task.job) {
            // If one cannot start, the others have to start again with it.
            let Some(started) = self.started.get(&(*job, task.attempt)) else { return true };
            // The node of one may have forgotten that it had started. If one is in a later attempt
            // already, that start was checked for all.
            let is_known = |job| self.ran(job).is_some_and(|(it, _)| it.attempt == task.attempt);
            if started.len() < *nodes || !started.iter().copied().all(is_known) {
                return true;
            }
            let mut tasks = started.iter().map(|job| TaskId { job: *job, ..task });
            if tasks.clone().any(|task| self.interrupted.contains(&task)) {
                return true;
            }
            return self.tempers.get(job).is_some_and(|temper| {
                let has_failed = |task| self.failed.contains(&task);
                temper.leaves_lost_nodes || temper.retries > 0 && tasks.any(has_failed)
            });
        }
        self.interrupted.contains(&task)
            || self.tempers.get(&task.job).is_some_and(|temper| {
                temper.contact_limit.is_some() || temper.retries > 0 && self.failed.contains(&task)
            })
    }

    /// Where a job ran, if that must be known.
    fn ran(&self, job: JobId) -> Option<(TaskId, usize)> {
        self.ran.get(&job).copied().filter(|(_, at)| !self.stale.allow_second_run(job, *at))
    }
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        match fact {
            Fact::Started { machine, task, .. } => {
                let before = self.ran(task.job);
                if let Some((job, _)) = self.members.get(&task.job) {
                    self.started.entry((*job, task.attempt)).or_default().insert(task.job);
                }
                self.ran.insert(task.job, (*task, *machine));
                if let Some((other, at)) = before.filter(|(task, _)| !self.may_restart(*task)) {
                    return Err(format!("{task} starts on n{machine} but {other} ran on n{at}"));
                }
            }
            Fact::Synced { record, .. } if denies_any_run(&record.state) => {
                let ran = self.ran(record.spec.id);
                let is_partial =
                    |task| self.members.contains_key(&record.spec.id) && self.may_restart(task);
                if let Some((task, at)) = ran.filter(|(task, _)| !is_partial(*task)) {
                    return Err(format!(
                        "{task} ran on n{at} but its home says {:?}",
                        record.state
                    ));
                }
            }
            Fact::Joined { job, gang, nodes } => {
                self.members.insert(*job, (*gang, *nodes));
            }
            Fact::Submitted { job, temper, .. } => _ = self.tempers.insert(*job, **temper),
            Fact::Gone { task, outcome, .. } if outcome.exit_code() != 0 => {
                self.failed.insert(*task);
                self.interrupted.extend((**outcome == Outcome::requeued()).then_some(*task));
            }
            Fact::Harmed { task, .. } => _ = self.interrupted.insert(*task),
            Fact::Boots { .. } => {
                self.ran.retain(|_, (task, _)| !self.stale.have_forgotten(*task));
            }
            Fact::PowerLost { machine } => self.ran.retain(|_, (_, at)| at != machine),
            _ => {}
        }
        Ok(())
    }
}

/// A submitter that has slept while the holders of its job were expelled says that it cannot know.
fn denies_any_run(state: &JobState) -> bool {
    match state {
        JobState::Rejected { why: Rejection::Refused { why }, .. } => {
            !why.contains("may have started it")
        }
        state => matches!(state, JobState::Rejected { .. }),
    }
}
