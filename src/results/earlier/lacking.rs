//! Names the files of earlier jobs that a new job would find locally, and that no plan passes on:
//! they were written outside of the project, or beside the `--out` paths of their job.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use futures::future::join_all;

use super::Search;
use super::observe::{Lender, out_paths};
use crate::api::{JobView, messages};
use crate::model::files::{ancestors, is_in_or_at};
use crate::model::folder::resolve;
use crate::model::outside::below_outside;
use crate::model::text::printable_bytes;
use crate::results::coverage::{Coverage, Unindexed};
use crate::results::index::{IndexedJob, ResultIndex};
use crate::results::indexes::index_of;
use crate::results::scope::{Scope, is_from_outside};
use crate::results::unnamed::unnamed_paths;
use crate::runtime::{FROM_TEMPORARY, RESCUED};

/// So many of the latest jobs are looked at.
pub(super) const JOBS_MAX: usize = 4;

type Paths = BTreeSet<Vec<u8>>;

impl Search<'_> {
    /// Tells the user what the latest jobs of this project have and the new job lacks.
    pub(super) async fn tell_lacking(&self, lenders: &[Lender]) {
        let mut jobs = self.index.latest_jobs(JOBS_MAX);
        jobs.truncate(jobs.iter().position(|job| job.is_fresh).map_or(JOBS_MAX, |at| at + 1));
        jobs.retain(|job| !self.start.inherits_from_node(&job.id));
        let lacking = join_all(jobs.iter().map(|job| self.lacking_of(job, &self.index))).await;

        let mut told = Paths::new();
        for (job, mut paths) in jobs.iter().zip(lacking) {
            // A job whose results have not arrived has no account yet.
            for lender in lenders.iter().filter(|lender| lender.indexed.id == job.id) {
                let listed = lender.listing.manifest.entries.iter();
                paths.extend(listed.filter_map(|entry| self.outside_folder(&entry.path)));
            }
            self.tell(job, &(&paths - &told));
            told.append(&mut paths);
        }
    }

    /// The same for the jobs that the index lacks, as long as they are among the latest.
    pub(super) async fn tell_lacking_of_unindexed(&self) {
        let Coverage { unindexed, searched, .. } = self.index.coverage();
        let later = if unindexed.is_empty() { Vec::new() } else { self.jobs_since(searched) };
        if later.len() >= JOBS_MAX || later.iter().any(|job| job.is_fresh) {
            return;
        }
        let lacking = unindexed.iter().map(async |Unindexed { job, original }| {
            let index = index_of(original.as_ref().unwrap_or(&self.root));
            let mut paths = self.lacking_of(job, &index).await;
            let kept = self.kept_of(job).into_iter().map(|kept| kept.path.to_vec());
            // The account is that of the search, and the user may have pulled the files since.
            paths.extend(kept.filter(|path| !path.is_empty() && !self.has_got(path, searched)));
            (job, paths)
        });
        for (job, paths) in join_all(lacking).await {
            self.tell(job, &paths);
        }
    }

    /// Names the kept files of a job whose nodes cannot pass them on.
    pub(super) async fn tell_kept(&self, job: &IndexedJob) {
        let mut paths: Paths = self.kept_of(job).iter().map(|kept| kept.path.to_vec()).collect();
        // An empty path stands for files that only the nodes can name.
        if paths.remove(&Vec::new()) {
            let Some(mut written) = self.written_by(job).await else {
                return self.tell_left_on_node(&job.id);
            };
            paths.append(&mut written);
        }
        self.tell(job, &paths);
    }

    pub(super) fn tell_left_on_node(&self, job: &str) {
        self.progress.message(&format!(
            "the job starts without the files that job {job} has left on its node; to get them: \
             gpuvine pull {job}"
        ));
    }

    async fn lacking_of(&self, job: &IndexedJob, index: &ResultIndex) -> Paths {
        let kept = job.account.kept.iter();
        let mut paths: Paths = kept.filter_map(|kept| self.outside_folder(&kept.path)).collect();
        if job.scope() != Scope::Named {
            return paths;
        }

        // `--out .` brings the outside files, but not to their place.
        for folder in [FROM_TEMPORARY.into(), format!("{RESCUED}-0")] {
            let files = index.files_in(folder.as_bytes());
            let own = files.iter().filter(|(_, common)| common.job == job.id);
            paths.extend(own.filter_map(|(path, _)| self.outside_folder(path)));
        }
        let is_result = |path: &[u8]| out_paths(job).any(|out| is_in_or_at(path, out));
        if self.selection.literals().all(is_result) {
            return paths;
        }
        paths.extend(self.written_by(job).await.into_iter().flatten());
        paths
    }

    /// What a job has written beside its `--out` paths, and the new job may look for. `None` if its
    /// nodes name no file.
    async fn written_by(&self, job: &IndexedJob) -> Option<Paths> {
        let ended = self.ended(&job.id).await.ok()??;
        let start = folder_of_command(&ended, job);
        let unnamed = unnamed_paths(self.client, &ended).await;
        let mut paths = Paths::new();
        for written in &unnamed {
            let Some(path) = resolve(start.as_os_str().as_bytes(), written) else { continue };
            if is_from_outside(&path) {
                paths.extend(self.outside_folder(&path));
            } else if self.selection.reaches(&path) {
                paths.insert(path);
            }
        }
        (!unnamed.is_empty()).then_some(paths)
    }

    /// The folder in which a node keeps a path from outside of the project, if the new job may look
    /// for that path. Most files in `/tmp` are scratch files.
    fn outside_folder(&self, path: &[u8]) -> Option<Vec<u8>> {
        let has_outside_result = self.selection.literals().any(|out| below_outside(out).is_some());
        let is_wanted = has_outside_result
            || self.start.infers_results() && path.starts_with(RESCUED.as_bytes());
        let top = ancestors(path).last()?;
        (is_from_outside(path) && is_wanted).then(|| top.to_vec())
    }

    fn tell(&self, job: &IndexedJob, paths: &Paths) {
        if paths.is_empty() {
            return;
        }
        let names = paths.iter().map(|path| match path {
            _ if path.starts_with(RESCUED.as_bytes()) => "the files beside the project".into(),
            _ if path.starts_with(FROM_TEMPORARY.as_bytes()) => "the files in /tmp".into(),
            _ => printable_bytes(path),
        });
        self.progress.message(&format!(
            "the job starts without {}, which job {} has written; to get them: gpuvine pull --all \
             {1}; to pass such files on, name them with --out",
            messages::list(names),
            job.id
        ));
    }
}

/// Where a job was submitted, from the top of its project.
fn folder_of_command(job: &JobView, indexed: &IndexedJob) -> PathBuf {
    let directory = job.command_line.as_ref().and_then(|line| line.directory.as_deref());
    let names: Vec<_> = Path::new(directory.unwrap_or_default()).iter().collect();
    let depth = ancestors(&indexed.results.wanted.folder).count();
    names[names.len().saturating_sub(depth)..].iter().collect()
}
