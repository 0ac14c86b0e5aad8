//! Lists the results of the jobs that are older than the index. Only the index tells those from the
//! other files that git ignores.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_bytes::ByteBuf;

use super::Search;
use super::discover::{directory_of, entry_for};
use super::observe::{JOBS_MAX, out_paths};
use crate::api::JobView;
use crate::client::history::Submission;
use crate::model::order::Order as _;
use crate::model::time::WallTime;
use crate::results::coverage::{Gap, IndexMark};
use crate::results::index::IndexedJob;
use crate::results::indexes::{has_entries_of, index_of, index_with, time_of_birth};
use crate::results::marks::marks_of_lost_indexes;
use crate::results::pulls::FirstPull;
use crate::results::wanted::has_results;
use crate::{clock, spawn};

impl Search<'_> {
    /// Asks the nodes of the latest jobs, and returns what stays unlisted then. The views of the
    /// `older` jobs lack their directories, and the daemon may not know a job at all, so the
    /// records of the submissions and pulls, and the marks of the project, tell about those jobs.
    pub(super) async fn restore(&self, latest: &[JobView], older: &[JobView]) -> Option<Gap> {
        let find = Box::pin(self.records_or_views(older));
        let what = || "looking for the earlier jobs of this project".into();
        let (mut records, shown) = self.notice().during(what, find).await;
        for job in latest.iter().chain(older).filter(|job| !job.has_run()) {
            records.remove(&job.id);
        }

        let mut marks = marks_of_lost_indexes(&self.root, &self.index);
        let mut unlisted = Vec::new();
        let uncovered =
            latest.iter().chain(&shown).filter_map(|job| Some((job, self.uncovered(job)?)));
        for (position, (job, indexed)) in Vec::from_iter(uncovered).into_iter().enumerate() {
            records.remove(&job.id);
            marks.retain(|mark| mark.job.as_ref() != Some(&job.id));
            if position >= JOBS_MAX || !self.restore_arrived(job, &indexed).await {
                let submitted = submission_if_run(job);
                unlisted.extend(out_paths(&indexed).map(|path| (submitted, ByteBuf::from(path))));
            }
        }
        if let Some(first) = self.first_uncovered(records.values().collect()) {
            unlisted.push((Some(first.at), ByteBuf::new()));
        }
        let pulls = FirstPull::all().filter(|pull| self.has_lost_index(&pull.index, pull.began));
        unlisted.extend(pulls.map(|pull| (Some(pull.began), ByteBuf::new())));
        unlisted.extend(marks.iter().map(|mark| (Some(mark.from), ByteBuf::new())));

        let from = unlisted.iter().filter_map(|(submitted, _)| *submitted).min()?;
        let paths = unlisted.into_iter().map(|(_, path)| path).collect();
        Some(Gap { paths, from, until: clock::wall() })
    }

    /// The records of all submissions, and the whole views of those of these jobs that have none.
    async fn records_or_views(
        &self,
        jobs: &[JobView],
    ) -> (BTreeMap<String, Submission>, Vec<JobView>) {
        let records = spawn::blocking(Submission::all).await.unwrap_or_default();
        let unrecorded = jobs.iter().filter(|job| job.has_run() && !records.contains_key(&job.id));
        let views = self.with_directories(unrecorded.collect()).await;
        (records, views)
    }

    /// The entry of a job whose results may be here, although no index lists them.
    pub(super) fn uncovered(&self, job: &JobView) -> Option<IndexedJob> {
        let submitted = submission_if_run(job)?;
        let directory = directory_of(job)?;
        // An intact index lacks the plain jobs that have brought no files.
        if is_covered(directory, submitted) && (!has_results(job) || index_with(job).is_some()) {
            return None;
        }
        self.as_submitted(job).or_else(|| {
            // A copy of the project gets its list from the index of the original.
            let has_had_index = has_results(job)
                || Submission::read(&job.id).is_some_and(|record| record.index.is_some());
            (has_had_index && self.may_be_copy(directory, submitted))
                .then(|| entry_for(job, directory, Path::new("")))
        })
    }

    /// The first of these submissions whose results may be here, although no index lists them.
    fn first_uncovered<'a>(&self, mut records: Vec<&'a Submission>) -> Option<&'a Submission> {
        records.order_by_key(|record| record.at);
        // An index that covers the first job of a directory also covers the later ones.
        let mut seen = BTreeSet::new();
        records.retain(|record| {
            let project = record.index.as_ref().map(|mark| (&mark.root, mark.birth));
            seen.insert((&record.directory, project))
        });
        records.into_iter().find(|record| self.is_uncovered(record))
    }

    fn is_uncovered(&self, record: &Submission) -> bool {
        if let Some(mark) = &record.index {
            return self.has_lost_index(mark, record.at);
        }
        let directory = Path::new(&record.directory);
        record.version.is_none()
            && self.is_related(directory, record.at)
            && !is_covered(directory, record.at)
    }

    /// Whether the index of a mark is gone, and the results that it has listed may be here. Those
    /// have arrived since the time `began`.
    fn has_lost_index(&self, IndexMark { root, birth, at }: &IndexMark, began: WallTime) -> bool {
        let root = Path::new(root);
        if birth.is_some() && *birth == time_of_birth(&self.root) && !root.exists() {
            // The project was renamed, and its index should have followed.
            return !self.index.has_existed_at(*at);
        }
        self.is_related(root, began) && !index_of(root).has_existed_at(*at)
    }

    /// Whether a directory is in this project, or may have been copied to it after a time.
    fn is_related(&self, directory: &Path, after: WallTime) -> bool {
        self.folder_of(directory).is_some() || self.may_be_copy(directory, after)
    }

    /// Whether this project may have been copied from a directory after a time.
    fn may_be_copy(&self, directory: &Path, after: WallTime) -> bool {
        time_of_birth(&self.root) >= Some(after) && has_entries_of(&self.root, directory)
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
    directory.ancestors().any(|root| index_of(root).has_existed_at(submitted))
}
