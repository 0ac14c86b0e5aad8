//! Gives edits to the home of a job, which keeps them for the job's next start.

use std::sync::Arc;

use futures::future::try_join_all;

use super::task::results_of;
use super::{Synced, Syncer};
use crate::api::client::Client;
use crate::api::{Code, JobView};
use crate::client::Error;
use crate::client::progress::size;
use crate::client::project::editable::Editable;
use crate::client::task_files::TaskFiles;
use crate::content::checkpoint::LENT_FILE_MIN;
use crate::content::edits::version_of;
use crate::model::compat::features::Release;
use crate::model::files::{Entry, Manifest, ancestors};
use crate::results::indexes::index_of;
use crate::spawn;

impl Syncer {
    /// Asks the home which versions it has. Returns whether it keeps edits.
    pub(super) async fn ask_home(&mut self, home: &Client, job: &JobView) -> Result<bool, Error> {
        // A node of 0.3 would take the edits for results of an earlier attempt.
        self.can_store = self.can_store
            && job.array.is_none()
            && job.batch.is_none()
            && home.anywhere().has_only(Release::V0_4).await?;
        if !self.can_store {
            return Ok(false);
        }

        match self.stored.refresh(&TaskFiles::of_next_start(home, job)).await {
            Ok(()) => Ok(true),
            Err(error) => {
                let final_codes = [Code::NoFiles, Code::NotWhole, Code::OldDaemon];
                self.can_store = !final_codes.into_iter().any(|code| error.error.is(code));
                if self.can_store { Err(error) } else { Ok(false) }
            }
        }
    }

    /// Stores the edits that the running `tasks` have taken, or all edits if the job waits.
    pub(super) async fn store(
        &mut self,
        home: &Client,
        job: &JobView,
        project: &Arc<Editable>,
        tasks: &[TaskFiles<'_>],
        synced: &mut Synced,
    ) -> Result<(), Error> {
        // Only a job with holders starts again.
        let may_start = job.detached || job.details.lasts || tasks.is_empty();
        if !may_start || !self.stored.seen.lacks(project) || !self.ask_home(home, job).await? {
            return Ok(());
        }
        let files = TaskFiles::of_next_start(home, job);

        let common = self.stored.common.clone();
        let seen = self.stored.seen.clone();
        let scanned = Arc::clone(project);
        let changes = spawn::blocking(move || scanned.changes(&common, &seen));
        let mut changes = changes.await.map_err(std::io::Error::other)?;
        self.keep_only_edits(&mut changes, tasks.iter().chain([&files]).collect(), synced).await?;
        if changes.bytes() > self.source.bytes_max {
            let limit = size(self.source.bytes_max);
            return Err(Error::usage(format!("they are larger than {limit}: raise --upload-max")));
        }

        if changes != Manifest::default() {
            let offered = (self.source.root.as_path(), changes, &project.private_folders);
            let applied = self.stored.offer(offered, self.source.bytes_max, &files).await?;
            if tasks.is_empty() {
                synced.add(applied);
            }
        }
        self.stored.seen.update(project, &synced.skipped);
        Ok(())
    }

    /// Removes what a running task has refused, and the files that jobs have written.
    async fn keep_only_edits(
        &self,
        changes: &mut Manifest,
        sources: Vec<&TaskFiles<'_>>,
        synced: &Synced,
    ) -> Result<(), Error> {
        let is_refused =
            |path: &[u8]| ancestors(path).any(|above| synced.skipped.contains_key(above));
        changes.removed.retain(|path| !is_refused(path));
        if changes.entries.is_empty() {
            return Ok(());
        }

        let mut results = Vec::new();
        if !self.stored.state.results.is_empty() {
            results = try_join_all(sources.into_iter().map(results_of)).await?;
        }
        // The job gets those that were not submitted from the nodes of earlier jobs.
        let checkpoints = index_of(&self.source.root).larger_than(LENT_FILE_MIN);
        let is_edit = |entry: &&Entry| {
            let stored = self.stored.common.get(&entry.path);
            let is_checkpoint = stored.is_none()
                && checkpoints
                    .binary_search_by(|(path, _)| path.cmp(&entry.path))
                    .is_ok_and(|found| checkpoints[found].1.content == entry.kind.content());
            let is_result = results.iter().chain([&self.earlier_results]).any(|all| all.has(entry));
            let is_stored = stored == Some(&version_of(&entry.kind));
            !is_checkpoint && !is_result && !is_stored && !is_refused(&entry.path)
        };

        changes.entries = changes.with_folders(changes.entries.iter().filter(is_edit));
        Ok(())
    }
}
