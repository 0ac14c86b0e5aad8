//! Each element of an array runs once, and the record of an ended array counts all of them. An
//! element runs again only if its user has allowed that, and only after the earlier task has ended.

use std::collections::BTreeMap;

use gpuvine::core::jobs::JobState;
use gpuvine::model::array::Batch;
use gpuvine::model::exit_status::ExitStatus;
use gpuvine::model::id::{Attempt, JobId, NodeId};
use gpuvine::model::replica::Ballot;
use gpuvine::model::task::{AttemptId, Outcome, TaskId};

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};
use crate::sim::machine::Temper;

#[derive(Debug, Default)]
pub(super) struct Rule {
    batches: BTreeMap<JobId, Batch>,
    /// What the users of arrays have allowed.
    tempers: BTreeMap<JobId, Temper>,
    /// The latest batch that has run each element, and how the element ended.
    ran: BTreeMap<(JobId, u32), (JobId, ExitStatus)>,
    tasks: BTreeMap<JobId, Ran>,
    stale: StaleMachines,
    expelled: Vec<NodeId>,
}

/// Where the task of a batch ran, and when. Time is the number of tasks that have started.
#[derive(Clone, Copy, Debug, Default)]
struct Ran {
    machine: usize,
    attempt: Attempt,
    started: usize,
    ended: Option<usize>,
    /// Whether its machine has lost power since. Nothing may be known of the task then.
    is_torn: bool,
}

impl Rule {
    fn on_over(&mut self, task: TaskId) {
        let now = self.tasks.len();
        if let Some(ran) = self.tasks.get_mut(&task.job) {
            ran.ended.get_or_insert(now);
        }
    }

    /// An element has ended in a batch.
    fn on_element(
        &mut self,
        batch: JobId,
        (array, index): (JobId, u32),
        status: ExitStatus,
    ) -> Result<(), String> {
        let element = (array, index);
        let Some((other, before)) = self.ran.get(&element).copied().filter(|it| it.0 != batch)
        else {
            self.ran.insert(element, (batch, status));
            return Ok(());
        };
        let ran = |batch| self.tasks.get(&batch).copied().unwrap_or_default();
        // The end of a suspended task is known late.
        let is_later = ran(other).started < ran(batch).started;
        let (first, second) = if is_later { (other, batch) } else { (batch, other) };
        let is_over = ran(first).ended.is_some_and(|ended| ended < ran(second).started);
        let temper = self.tempers.get(&array).copied().unwrap_or_default();
        let may_restart = temper.contact_limit.is_some()
            || before == ExitStatus::Requeued
            || temper.retries > 0 && !matches!(before, ExitStatus::SUCCESS | ExitStatus::Lost);
        let is_over = is_over || self.stale.allow_second_run(array, ran(first).machine);
        let task = AttemptId { job: first, attempt: ran(first).attempt }.task(0);
        let is_forgotten =
            ran(first).is_torn || self.stale.have_forgotten(task) || self.stale.include_home(array);
        if !(is_over && may_restart || is_forgotten) {
            return Err(format!("{array}.{index} ran in {first} and in {second}"));
        }
        if is_later {
            self.ran.insert(element, (batch, status));
        }
        Ok(())
    }
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        match fact {
            Fact::Submitted { job, temper, .. } => _ = self.tempers.insert(*job, **temper),
            Fact::Cut { job, batch } => _ = self.batches.insert(*job, (*batch).clone()),
            Fact::Started { machine, task, .. } => {
                let started = self.tasks.len() + 1;
                let ran = Ran {
                    machine: *machine,
                    attempt: task.attempt,
                    started,
                    ended: None,
                    is_torn: false,
                };
                self.tasks.entry(task.job).or_insert(ran);
            }
            Fact::CutOff { task } | Fact::Lost { task } => self.on_over(*task),
            Fact::Expelled { node } => self.expelled.push(*node),
            Fact::PowerLost { machine } => {
                let there = self.tasks.values_mut().filter(|ran| ran.machine == *machine);
                there.for_each(|ran| ran.is_torn = true);
            }
            Fact::Gone { task, outcome, .. } => {
                self.on_over(*task);
                let Outcome::Batch { ended } = outcome else { return Ok(()) };
                let Some(batch) = self.batches.get(&task.job).cloned() else { return Ok(()) };
                for (index, end) in batch.iter().zip(ended) {
                    self.on_element(task.job, (batch.array, index), end.status)?;
                }
            }
            Fact::Synced { record, .. } if matches!(record.state, JobState::Ended { .. }) => {
                let (Some(array), Some(progress)) = (&record.spec.array, &record.progress) else {
                    return Ok(());
                };
                let id = record.spec.id;
                let is_expelled = |home: Ballot| self.expelled.contains(&home.node);
                if record.copy_of.is_some_and(|it| is_expelled(it) || self.stale.include_home(id)) {
                    // Its home is expelled or has an old disk, and the submitter cannot count.
                    return Ok(());
                }
                let counted = progress.succeeded + progress.failed + progress.cancelled;
                let ran = self.ran.range((id, 0)..=(id, u32::MAX));
                let succeeded = ran.filter(|(_, (_, status))| *status == ExitStatus::SUCCESS);
                let succeeded = succeeded.count() as u32;
                if counted != array.indexes.len() {
                    return Err(format!("{id} has ended with {counted} elements: {progress:?}"));
                }
                if progress.succeeded > succeeded && !self.stale.include_home(id) {
                    return Err(format!("{succeeded} elements of {id} succeeded: {progress:?}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
