//! A job does not start while its user holds it, before the time that its user chose, or before the
//! jobs that have to end first.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::jobs::{ExpectedEnd, JobRecord, JobState};
use gpuvine::model::id::JobId;

use super::stale_machines::StaleMachines;
use super::{Fact, Invariant};

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// Jobs whose hold was ever on a disk.
    held: BTreeSet<JobId>,
    released: BTreeSet<JobId>,
    /// The ended jobs, and whether they succeeded.
    ended: BTreeMap<JobId, bool>,
    /// Those of them that their user has cancelled. They have not failed.
    cancelled: BTreeSet<JobId>,
    /// What each job waits or waited for. Its record has only what is left.
    after: BTreeMap<JobId, BTreeMap<JobId, ExpectedEnd>>,
    stale: StaleMachines,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        self.stale.see(fact);
        match fact {
            Fact::Released { job } => {
                self.released.insert(*job);
                Ok(())
            }
            // It may be the next home of the jobs that wait for this one.
            Fact::Held { record, .. } => {
                self.see_end(record);
                Ok(())
            }
            Fact::Synced { record, .. } => self.see_record(record),
            Fact::Started { task, .. }
                if self.held.contains(&task.job)
                    && !self.released.contains(&task.job)
                    && !self.stale.include_home(task.job) =>
            {
                Err(format!("{task} starts, but its user holds it"))
            }
            _ => Ok(()),
        }
    }
}

impl Rule {
    fn see_end(&mut self, record: &JobRecord) {
        self.ended.insert(record.spec.id, record.has_succeeded());
        match record.cancelled && record.state.is_ended() {
            true => self.cancelled.insert(record.spec.id),
            false => self.cancelled.remove(&record.spec.id),
        };
    }

    /// Whether a job has ended so that another one may start.
    fn allows(&self, job: JobId, end: ExpectedEnd) -> bool {
        let is_no_failure = end == ExpectedEnd::Failure && self.cancelled.contains(&job);
        self.ended.get(&job).is_some_and(|success| end.includes(*success)) && !is_no_failure
    }

    fn see_record(&mut self, record: &JobRecord) -> Result<(), String> {
        let (job, start) = (record.spec.id, &record.spec.start);
        // A home stores a cancellation at once, with a hold that its holders have not confirmed.
        if record.held && !record.cancelled {
            self.held.insert(job);
        }
        if record.state.is_ended() {
            self.see_end(record);
        }
        self.after.entry(job).or_default().extend(start.after.iter().map(|it| (it.job, it.end)));
        let JobState::Running { since, .. } = &record.state else { return Ok(()) };
        if start.begin.is_some_and(|begin| begin > *since) {
            return Err(format!("{} started too early, at {since}", record.attempt));
        }
        let mut after = self.after[&job].iter();
        let wrong = after.find(|(job, end)| !self.allows(**job, **end));
        match wrong.filter(|_| !self.stale.include_home(job)) {
            Some(after) => Err(format!("{} runs, but not {after:?}", record.attempt)),
            None => Ok(()),
        }
    }
}
