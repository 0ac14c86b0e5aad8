//! The results and the edits that the next attempt of a job starts with.

use super::{Effect, Jobs};
use crate::core::jobs::JobState;
use crate::model::files::FileHash;
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::results::Carried;
use crate::model::task::{TaskId, TaskSpec};
#[cfg(feature = "daemon")]
use crate::model::{
    results::FilesNote,
    time::{Instant, WallTime},
};

impl Jobs {
    /// The results of this attempt cannot be stored, so the next one would begin with older files.
    #[cfg(any(feature = "daemon", test))]
    pub(crate) fn on_not_carried(&mut self, task: TaskId) {
        if let Some(entry) = self.entry(task) {
            entry.lacks_results = true;
        }
    }

    pub(super) fn lacks_results(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|entry| entry.lacks_results)
    }

    /// Stores what the daemon of this home has learned about the files of an unended job.
    #[cfg(feature = "daemon")]
    pub(crate) fn note_files(
        &mut self,
        (job, note): (JobId, FilesNote),
        clocks: (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let job = self.stored_with(job);
        let is_own = |entry: &&mut Box<super::Entry>| {
            !entry.unconfirmed && entry.record.copy_of.is_none() && !entry.record.state.is_ended()
        };
        let Some(entry) = self.jobs.get_mut(&job).filter(is_own) else { return };
        let details = entry.record.spec.details_mut();
        match note {
            FilesNote::CopiedInputs(manifest) => details.copied_inputs = Some(manifest),
            FilesNote::LostUnnamed => details.has_lost_unnamed = true,
        }
        self.store_and_tell(job, clocks, out);
    }

    pub(super) fn on_carried(
        &mut self,
        task: TaskId,
        manifest: FileHash,
        out: &mut Outbox<Effect>,
    ) {
        let Some(entry) = self.entry(task) else { return };
        let (Some(spec), JobState::Running { .. } | JobState::Waiting { .. }) =
            (&entry.record.spec.task, &entry.record.state)
        else {
            return;
        };
        let Some(carried) = spec.carried.as_ref().filter(|it| it.latest != Some(manifest)) else {
            return;
        };
        let carried = Some(Carried {
            latest: Some(manifest),
            before: carried.latest,
            wanted: carried.wanted.clone(),
        });
        entry.record.spec.task = Some(TaskSpec { carried, ..TaskSpec::clone(spec) }.into());
        out.push(Effect::Store(Box::new(entry.record.clone())));
        if let Some((array, position)) =
            entry.record.spec.batch.as_ref().map(|it| (it.array, it.first))
            && let Some(progress) =
                self.jobs.get_mut(&array).and_then(|it| it.record.progress.as_mut())
        {
            progress.resumed.entry(position).or_default().results = Some(manifest);
        }
    }
}
