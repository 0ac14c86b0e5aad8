//! The tasks of a job over several nodes run together: a task does not run for long if the others
//! have not started, or if one of them has failed. Users can choose that the others continue.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::model::id::{Attempt, JobId};
use gpuvine::model::task::TaskId;
use gpuvine::model::time::{Duration, Instant};

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};

/// How long a task may run like this. A home waits half a minute for a node that does not answer,
/// and processes may take as long to end.
const LONGEST: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// The job of each task, by the id that only its home knows.
    gangs: BTreeMap<JobId, JobId>,
    jobs: BTreeMap<JobId, Gang>,
    /// Jobs of which only a part runs, and since when.
    halves: BTreeMap<JobId, Instant>,
    stale: StaleMachines,
    now: Instant,
}

#[derive(Debug, Default)]
struct Gang {
    nodes: usize,
    attempt: Attempt,
    started: BTreeSet<JobId>,
    alive: BTreeSet<TaskId>,
    failed: BTreeSet<TaskId>,
}

impl Gang {
    fn is_whole(&self) -> bool {
        self.failed.is_empty() && self.started.len() >= self.nodes
    }
}

impl Rule {
    fn on_over(&mut self, task: TaskId, has_failed: bool) {
        let Some(job) = self.gangs.get(&task.job) else { return };
        // A task of an earlier attempt may have ended on a machine that was suspended.
        let gang = self.jobs.get_mut(job).filter(|gang| gang.attempt == task.attempt);
        let Some(gang) = gang else { return };
        gang.alive.remove(&task);
        // One that was cut off while its machine was suspended may succeed before it is killed.
        match has_failed {
            true => gang.failed.insert(task),
            false => gang.failed.remove(&task),
        };
        if gang.alive.is_empty() || gang.is_whole() {
            self.halves.remove(job);
        } else {
            self.halves.entry(*job).or_insert(self.now);
        }
    }
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        match fact {
            Fact::Submitted { job, temper, .. } if temper.nodes > 1 && !temper.keep_going => {
                self.jobs.insert(*job, Gang::default());
            }
            Fact::Joined { job, gang, nodes } => {
                self.gangs.insert(*job, *gang);
                if let Some(gang) = self.jobs.get_mut(gang) {
                    gang.nodes = *nodes;
                }
            }
            Fact::Started { task, .. } => {
                let Some(job) = self.gangs.get(&task.job) else { return Ok(()) };
                let Some(gang) = self.jobs.get_mut(job) else { return Ok(()) };
                if task.attempt > gang.attempt {
                    // One of them could not start, failed or was lost, so all start again.
                    let (nodes, attempt) = (gang.nodes, task.attempt);
                    *gang = Gang { nodes, attempt, ..Gang::default() };
                }
                gang.started.insert(task.job);
                gang.alive.insert(*task);
                if !gang.is_whole() {
                    self.halves.entry(*job).or_insert(self.now);
                } else {
                    self.halves.remove(job);
                }
            }
            Fact::Gone { task, outcome, .. } => self.on_over(*task, outcome.exit_code() != 0),
            Fact::CutOff { task } | Fact::Lost { task } => self.on_over(*task, true),
            Fact::Turn { now, .. } => {
                self.now = *now;
                let is_long = |(_, since): &(&JobId, &Instant)| now.since(**since) > LONGEST;
                if let Some((job, since)) = self.halves.iter().find(is_long)
                    && !self.stale.include_home(*job)
                {
                    let gang = &self.jobs[job];
                    return Err(format!("only a part of {job} runs since {since:?}: {gang:?}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
