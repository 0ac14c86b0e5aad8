//! A retry does not return to the machine on which it has just failed while enough machines are
//! open on which the job has never failed. An element of an array may return to a machine on which
//! another element has succeeded. Any job may return after it has waited for a while.
//!
//! A fault can make an open machine look closed. So the rule checks only the jobs of a quiet mesh,
//! until a daemon ends or retires. No simulated command runs long enough to prove that its machine
//! works.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::model::array::Batch;
use gpuvine::model::exit_status::ExitStatus;
use gpuvine::model::id::{Attempt, JobId};
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::{Duration, Instant};

use super::{Fact, Invariant};

/// A job avoids at most so many machines.
const AVOIDED_MAX: usize = 6;

/// A job avoids them for at least so long, also by a fast clock.
const AVOIDED_FOR: Duration = Duration::from_secs(100);

#[derive(Debug, Default)]
pub(super) struct Rule {
    now: Instant,
    jobs: BTreeMap<JobId, Job>,
    batches: BTreeMap<JobId, Batch>,
    /// The job of each task on several nodes.
    gangs: BTreeMap<JobId, JobId>,
    machines: BTreeMap<TaskId, usize>,
}

#[derive(Debug, Default)]
struct Job {
    open: BTreeSet<usize>,
    nodes: usize,
    first_start: Option<Instant>,
    failed_on: BTreeSet<usize>,
    succeeded_on: BTreeSet<usize>,
    /// The machines on which the commands of each attempt have failed.
    attempts: BTreeMap<Attempt, Vec<usize>>,
    /// The attempts that did not fit one of their machines. Their failures do not count.
    unfit: BTreeSet<Attempt>,
    /// The machine on which each element has failed last.
    elements: BTreeMap<u32, usize>,
}

impl Job {
    fn returns_to(&self, machine: usize, task: TaskId, batch: Option<&Batch>) -> bool {
        if let Some(batch) = batch {
            let has_failed_here = |index| self.elements.get(&index) == Some(&machine);
            return !self.succeeded_on.contains(&machine) && batch.iter().any(has_failed_here);
        }

        let last = self.attempts.range(..task.attempt).next_back();
        last.is_some_and(|(attempt, failed)| *failed == [machine] && !self.unfit.contains(attempt))
    }

    fn on_end(&mut self, machine: usize, task: TaskId, batch: Option<&Batch>, outcome: &Outcome) {
        match (outcome, batch) {
            (Outcome::Batch { ended }, Some(batch)) => {
                for (index, end) in batch.iter().zip(ended) {
                    if end.status == ExitStatus::SUCCESS {
                        self.succeeded_on.insert(machine);
                    } else {
                        self.failed_on.insert(machine);
                        self.elements.insert(index, machine);
                    }
                }
            }
            (Outcome::Exited { code: 1.. }, _) => {
                self.failed_on.insert(machine);
                self.attempts.entry(task.attempt).or_default().push(machine);
            }
            _ => {}
        }
    }
}

impl Rule {
    /// The job of a task, if the rule checks that job, and the task's batch.
    fn job_of(&mut self, task: TaskId) -> Option<(&mut Job, Option<&Batch>)> {
        let batch = self.batches.get(&task.job);
        let whole = batch.map(|batch| &batch.array).or_else(|| self.gangs.get(&task.job));
        Some((self.jobs.get_mut(whole.unwrap_or(&task.job))?, batch))
    }

    fn on_start(&mut self, machine: usize, task: TaskId) -> Result<(), String> {
        self.machines.insert(task, machine);
        let now = self.now;
        let Some((job, batch)) = self.job_of(task) else { return Ok(()) };
        if now.since(*job.first_start.get_or_insert(now)) >= AVOIDED_FOR {
            return Ok(());
        }

        let others: Vec<_> = job.open.difference(&job.failed_on).collect();
        let has_choice = others.len() >= job.nodes && job.failed_on.len() <= AVOIDED_MAX;
        if has_choice && job.returns_to(machine, task, batch) {
            return Err(format!("{task} returns to n{machine}, but {others:?} are open"));
        }
        Ok(())
    }
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Open { job, machines, temper } => {
                let open = machines.iter().copied().collect();
                let nodes = temper.nodes.max(1) as usize;
                self.jobs.insert(*job, Job { open, nodes, ..Job::default() });
            }
            Fact::Now(now) => self.now = *now,
            Fact::Killed | Fact::PowerLost { .. } | Fact::Retires => self.jobs.clear(),
            Fact::Cancelled { job } => _ = self.jobs.remove(job),
            Fact::Cut { job, batch } => _ = self.batches.insert(*job, (*batch).clone()),
            Fact::Joined { job, gang, .. } => _ = self.gangs.insert(*job, *gang),
            Fact::Started { machine, task, .. } => return self.on_start(*machine, *task),
            Fact::Unfit { task, .. } => {
                if let Some((job, _)) = self.job_of(*task) {
                    job.unfit.insert(task.attempt);
                }
            }
            Fact::Gone { task, outcome, .. } => {
                if let Some(machine) = self.machines.remove(task)
                    && let Some((job, batch)) = self.job_of(*task)
                {
                    job.on_end(machine, *task, batch, outcome);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
