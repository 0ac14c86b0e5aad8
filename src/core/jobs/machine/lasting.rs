//! Attached jobs that last. Such a job gets holders and can get another home, like a detached job,
//! and its `gpuvine run` is only a window on it.
//!
//! That takes two steps. First this home stores the holders in its own record. Only when that is on
//! disk do the holders hear of the job. Otherwise the next daemon here could start a job by itself
//! that a holder has taken over.

use super::{Effect, Jobs};
use crate::core::jobs::{JobRecord, JobState};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::time::{Instant, WallTime};

impl Jobs {
    /// Whether a job is attached, has no holders, and can get some. An executor would obey no other
    /// home of a job without a secret, which an earlier version has submitted.
    pub(crate) fn may_last(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|entry| {
            let JobRecord { spec, holders, outdated, .. } = &entry.record;
            let is_attached = !spec.detached && !spec.is_part() && holders.is_empty();
            is_attached
                && spec.secret != 0
                && spec.task.is_some()
                && !outdated
                && !entry.awaits_user
        })
    }

    /// The first step. `lends_files` says that only the job's `gpuvine run` has some of its files.
    #[doc(hidden)]
    pub fn begin_lasting(
        &mut self,
        (job, holders, lends_files): (JobId, Vec<NodeId>, bool),
        clocks: (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        if !self.may_last(job) {
            return;
        }
        let Some(entry) = self.jobs.get_mut(&job) else { return };
        entry.record.holders.nodes = holders;
        entry.record.spec.details_mut().lends_files = lends_files;
        self.store_and_tell(job, clocks, out);
    }

    /// The second step, after a record is stored that [awaits it](JobRecord::awaits_holders).
    #[doc(hidden)]
    pub fn finish_lasting(
        &mut self,
        job: JobId,
        clocks: (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let Some(record) = self.find(job).filter(|record| record.awaits_holders()) else { return };
        for task in [job].into_iter().chain(record.spec.other_tasks()) {
            let Some(entry) = self.jobs.get_mut(&task) else { continue };
            self.unended.remove(&entry.record.spec, self.me);
            entry.record.spec.origin = Some(self.me);
            self.unended.add(&entry.record.spec, self.me);
            entry.recalled = false;
        }
        self.store_and_tell(job, clocks, out);
    }

    pub(super) fn store_and_tell(
        &mut self,
        job: JobId,
        clocks: (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let Some(record) = self.find(job).cloned() else { return };
        self.change(clocks, out, |_, out| {
            out.push(Effect::Store(Box::new(record)));
            out.push(Effect::Changed(job));
        });
    }
}

impl JobRecord {
    /// Whether the job was submitted as an attached one, has holders, and was not detached since.
    #[doc(hidden)]
    pub fn is_lasting(&self) -> bool {
        !self.spec.detached && !self.spec.is_part() && !self.holders.is_empty()
    }

    /// Whether the job is between the two steps.
    #[doc(hidden)]
    pub fn awaits_holders(&self) -> bool {
        self.is_lasting() && self.spec.origin.is_none() && !self.state.is_ended()
    }

    /// Whether the holders store the files of the job. Lent files may be huge, and their user may
    /// have changed them, so a job that runs with such files and runs only once does without.
    pub(crate) fn needs_files(&self) -> bool {
        let runs = matches!(self.state, JobState::Running { .. });
        !(runs && self.spec.details().lends_files) || self.spec.may_restart()
    }
}
