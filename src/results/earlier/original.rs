//! Finds the results that a project lacks because it was copied before they had arrived. The copy
//! continues with those results if it is surely meant to, and otherwise its jobs name them.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::SystemTime;

use serde_bytes::ByteBuf;

use super::Search;
use super::discover::directory_of;
use super::observe::out_paths;
use crate::api::JobView;
use crate::client::project::Tracked;
use crate::model::files::{ancestors, is_in_or_at};
use crate::model::id::whole_job;
use crate::model::time::WallTime;
use crate::results::coverage::{Coverage, Missed, Unindexed, overlap};
use crate::results::index::{Common, IndexedJob};
use crate::results::indexes::{has_entries_of, index_of, index_with, time_of_birth};
use crate::results::scope::Scope;

/// So many jobs are told that they lack a path. Another project with the same files is told, too.
const TOLD_MAX: usize = 4;

impl Search<'_> {
    /// The entry of a job of another directory, if this project was copied from there before the
    /// job's results had arrived. The sign is an earlier version of one of those results. Without
    /// that sign, `coverage` gets what this project may lack.
    pub(super) async fn entry_of_original(
        &self,
        job: &JobView,
        is_latest: bool,
        coverage: &mut Coverage,
    ) -> Option<IndexedJob> {
        let directory = directory_of(job)?;
        let Some((root, indexed)) = index_with(job) else {
            // Without the index of that directory, nothing tells what the copy lacks.
            if is_latest && let Some(indexed) = self.uncovered(job) {
                let paths = out_paths(&indexed).map(ByteBuf::from).collect();
                coverage.missed.push(Missed::perhaps(&job.id, directory, paths));
            }
            return None;
        };
        if !job.has_run() || !has_entries_of(&self.root, root) {
            return None;
        }

        let birth = time_of_birth(&self.root);
        if !birth.map_or(!indexed.has_arrived, |copied| was_on_way(&indexed, copied)) {
            if is_latest && birth >= Some(indexed.submitted) {
                let paths = self.lacking_results(root, &indexed);
                coverage.missed.push(Missed::surely(&job.id, directory, paths));
                coverage.unindexed.push(Unindexed { job: indexed, original: Some(root.into()) });
            }
            return None;
        }

        let indexed = self.take_over(root, indexed);
        // A copy that was made during the job may be meant to keep its step.
        let may_continue = !indexed.has_arrived
            && job.array.is_none()
            && self.has_version_of(&indexed, job).await == Some(true);
        if !may_continue {
            let mut paths = self.lacking_results(root, &indexed);
            paths.extend(out_paths(&indexed).map(ByteBuf::from));
            coverage.missed.push(Missed::surely(&job.id, directory, paths));
            return None;
        }
        Some(indexed)
    }

    /// Names the results that were meant for the original, and that the new job would look for.
    pub(super) fn tell_missed(&self) {
        let Coverage { missed, searched, .. } = self.index.coverage();
        let later = if missed.is_empty() { Vec::new() } else { self.jobs_since(searched) };
        for Missed { job, directory, paths, is_certain } in missed {
            let mut wanted = paths.iter().filter(|path| self.selection.reaches(path));
            if wanted.all(|path| was_told_often(path, &later) || self.has_got(path, searched)) {
                continue;
            }
            let starts = if is_certain { "starts" } else { "may start" };
            self.progress.message(&format!(
                "the job {starts} without the results of job {job}, which were meant for {}; if \
                 this is a copy of that directory, first run: gpuvine pull {job} --to .",
                directory.display()
            ));
        }
    }

    /// Whether a result has arrived at a path, or below it, since a time.
    pub(super) fn has_got(&self, path: &[u8], since: WallTime) -> bool {
        let files = self.index.files_in(path);
        files.iter().any(|(_, common)| !common.is_unasked && common.is_newer_than(since))
    }

    /// Notes what the original has got of a job, and returns the job's entry for this project.
    fn take_over(&self, original: &Path, indexed: IndexedJob) -> IndexedJob {
        let files = index_of(original).files_in(b"").into_iter();
        for (path, common) in files.filter(|(_, common)| common.job == indexed.id) {
            self.index.set_common(&path, Common { stamp: None, ..common });
        }
        let submitted = WallTime::default();
        IndexedJob { is_of_original: true, submitted, downloader: None, ..indexed }
    }

    /// The `--out` paths, or else the topmost folders and files, in which `original` has a result
    /// of a job and this project has an older file or none. A copy of an early copy is younger than
    /// the results that it lacks.
    fn lacking_results(&self, original: &Path, job: &IndexedJob) -> BTreeSet<ByteBuf> {
        let mut paths = BTreeSet::new();
        for (path, common) in index_of(original).files_in(b"") {
            if whole_job(&common.job) == job.id
                && modified(&self.root, &path) < modified(original, &path)
                && !self.has_content_of(&path, &common)
            {
                let out = out_paths(job).find(|out| !out.is_empty() && is_in_or_at(&path, out));
                paths.extend(out.or_else(|| ancestors(&path).last()).map(ByteBuf::from));
            }
        }
        paths
    }

    /// Whether this project has got the same content at a path. `tar` rounds the times of files.
    fn has_content_of(&self, path: &[u8], result: &Common) -> bool {
        let own = self.index.result_at(path);
        own.is_some_and(|own| own.stamp.is_some() && own.content == result.content)
    }

    async fn has_version_of(&self, indexed: &IndexedJob, job: &JobView) -> Option<bool> {
        let lender = self.list_if_up(indexed, job).await?;
        let root = self.root.clone();
        let missing = lender.difference().await.ok()?.missing;
        let has_version = lender.blocking(move |destination, _| {
            // All clones of a repository have its tracked files.
            let tracked = Tracked::of(&root);
            missing.iter().any(|entry| {
                destination.replaces(&entry.path, entry)
                    && !tracked.has(&root.join(OsStr::from_bytes(&entry.path)))
            })
        });
        has_version.await.ok()
    }
}

/// Whether the results of a job were still to arrive at a time.
fn was_on_way(job: &IndexedJob, time: WallTime) -> bool {
    job.submitted <= time && (!job.has_arrived || time <= job.arrived)
}

fn modified(root: &Path, path: &[u8]) -> Option<SystemTime> {
    root.join(OsStr::from_bytes(path)).metadata().ok()?.modified().ok()
}

/// Whether enough of these jobs have looked for results at a path.
fn was_told_often(path: &[u8], jobs: &[IndexedJob]) -> bool {
    let with_results = jobs.iter().filter(|job| job.scope() != Scope::Plain);
    with_results.filter(|job| out_paths(job).any(|out| overlap(out, path))).count() >= TOLD_MAX
}
