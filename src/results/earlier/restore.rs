//! Lists the results of the jobs that are older than the index. Only the index tells those from the
//! other files that git ignores.

use std::path::Path;

use serde_bytes::ByteBuf;

use super::Search;
use super::discover::{directory_of, entry_for};
use super::observe::{JOBS_MAX, out_paths};
use crate::api::JobView;
use crate::client::history::Submission;
use crate::clock;
use crate::model::time::WallTime;
use crate::results::coverage::{Coverage, Gap};
use crate::results::index::IndexedJob;
use crate::results::indexes::{index_of, index_with};
use crate::results::wanted::has_results;

impl Search<'_> {
    /// Asks the nodes of the `latest` jobs, and returns what the index covers then. The views of
    /// the `older` jobs lack their directories.
    pub(super) async fn restore(&self, latest: &[JobView], older: &[JobView]) -> Coverage {
        let mut unlisted = Vec::new();
        let uncovered = latest.iter().filter_map(|job| Some((job, self.uncovered(job)?)));
        for (position, (job, indexed)) in Vec::from_iter(uncovered).into_iter().enumerate() {
            if position >= JOBS_MAX || !self.restore_arrived(job, &indexed).await {
                unlisted.extend(out_paths(&indexed).map(|path| (job, ByteBuf::from(path))));
            }
        }
        let older = older.iter().filter(|job| self.is_uncovered_by_record(job));
        unlisted.extend(older.map(|job| (job, ByteBuf::new())));

        let first = unlisted.iter().filter_map(|(job, _)| submission_if_run(job)).min();
        let paths = unlisted.into_iter().map(|(_, path)| path).collect();
        let gap = first.map(|from| Gap { paths, from, until: clock::wall() });
        Coverage { is_new: false, gap, ..self.index.coverage() }
    }

    /// The entry of a job whose results may be here, although no index lists them.
    pub(super) fn uncovered(&self, job: &JobView) -> Option<IndexedJob> {
        let submitted = submission_if_run(job)?;
        let directory = directory_of(job)?;
        let is_covered = is_covered(directory, submitted);
        let is_listed = match has_results(job) {
            true => is_covered && index_with(job).is_some(),
            // An intact index lacks the plain jobs that have brought no files.
            false => is_covered || lacks_project(job),
        };
        if is_listed {
            return None;
        }
        self.as_submitted(job).or_else(|| {
            // A copy of the project gets its list from the index of the original.
            let has_had_index = has_results(job)
                || Submission::read(&job.id).is_some_and(|record| record.version.is_some());
            let is_copy = self.time_of_birth() >= Some(submitted) && self.has_entries_of(directory);
            (has_had_index && is_copy).then(|| entry_for(job, directory, Path::new("")))
        })
    }

    /// Whether the record of its submission shows a job of this project that no index covers.
    fn is_uncovered_by_record(&self, job: &JobView) -> bool {
        let Some(submitted) = submission_if_run(job) else { return false };
        let is_uncovered = |record: Submission| {
            let directory = Path::new(&record.directory);
            self.folder_of(directory).is_some() && !is_covered(directory, submitted)
        };
        self.time_of_birth() <= Some(submitted)
            && !lacks_project(job)
            && Submission::read(&job.id).is_some_and(is_uncovered)
    }

    /// Lists the results of a job that are here. Returns whether its nodes could name all of them.
    async fn restore_arrived(&self, job: &JobView, indexed: &IndexedJob) -> bool {
        if !job.state.is_ended() || job.files_removed.is_some() {
            return false;
        }
        let restore = async {
            let lender = self.list_if_up(indexed, job).await?;
            lender.blocking(|to, listing| to.note_arrived(&listing.manifest.entries)).await.ok()?;
            Some(!lender.lacks_part())
        };
        let what = || format!("looking for the results of job {}", job.id);
        self.notice().during(what, Box::pin(restore)).await == Some(true)
    }
}

/// When a job was submitted. `None` if it has not run, and so has no results.
fn submission_if_run(job: &JobView) -> Option<WallTime> {
    if !job.has_run() {
        return None;
    }
    job.submitted.as_ref()?.parse().ok()
}

/// Whether the project of a directory has an index that is older than a submission.
fn is_covered(directory: &Path, submitted: WallTime) -> bool {
    let mut indexes = directory.ancestors().map(index_of);
    indexes.any(|index| index.path().exists() && index.coverage().since <= submitted)
}

/// The submission of such a job starts no index.
fn lacks_project(job: &JobView) -> bool {
    job.details.file_options.iter().flatten().any(|option| option == "--no-upload")
}
