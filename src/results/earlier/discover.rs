//! Fills a new index from what the daemon knows: the index may have been deleted, or the project
//! may be a copy of another one.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use futures::{StreamExt as _, stream};

use super::observe::JOBS_MAX;
use super::{Search, lacking};
use crate::api::disk::DiskKind;
use crate::api::{JobView, Results};
use crate::clock;
use crate::model::order::Order as _;
use crate::model::results::Wanted;
use crate::results::arrival::Arrival;
use crate::results::coverage::{Coverage, Unindexed};
use crate::results::index::IndexedJob;
use crate::results::rebuild::account_from_node;
use crate::results::scope::Scope;
use crate::results::wanted::{option_values, patterns_of};

/// So many of the user's latest jobs are looked at, whatever their project.
const SHOWN_MAX: usize = 32;

impl Search<'_> {
    /// Adds the user's jobs that may have newer results than this directory. Later submissions do
    /// not look again, so nothing here depends on the `--out` paths of the new job.
    pub(super) async fn discover(&self) {
        let has_job_with_results = self.index.jobs().iter().any(|job| job.scope() != Scope::Plain);
        if has_job_with_results && !self.index.coverage().is_new {
            return;
        }
        let Ok(mut listed) = self.client.own_jobs().await else { return };
        listed.retain(|job| job.details.service.is_none());
        listed.order_by_key(|job| std::cmp::Reverse(job.submitted.clone()));
        let (latest, older) = listed.split_at(listed.len().min(SHOWN_MAX));
        let jobs = self.with_directories(latest.iter().collect()).await;
        let mut own = Vec::new();
        let mut others = Vec::new();
        for job in jobs.iter().filter(|job| self.index.job(&job.id).is_none()) {
            match self.as_submitted(job) {
                Some(indexed) => own.push((job, indexed)),
                None if job.state.is_ended() => others.push(job),
                None => {}
            }
        }

        let mut found = Vec::new();
        let mut coverage = Coverage { since: self.index.since(), ..Coverage::default() };
        for (job, indexed) in own.into_iter().take(JOBS_MAX) {
            match self.entry_of_own(job, &indexed).await {
                Some(entry) => found.push(entry),
                None if may_have_unnamed_files(job, &indexed) => {
                    coverage.unindexed.push(Unindexed { job: indexed, original: None });
                }
                None => {}
            }
        }
        for (position, job) in others.into_iter().take(JOBS_MAX).enumerate() {
            let is_latest = position < lacking::JOBS_MAX;
            found.extend(self.entry_of_original(job, is_latest, &mut coverage).await);
        }

        coverage.gap = Box::pin(self.restore(&jobs, older)).await;
        coverage.searched = clock::wall();
        self.add_in_order(&found, latest);
        self.index.set_coverage(coverage);
    }

    /// The whole views of jobs. Those in a list lack their directories.
    pub(super) async fn with_directories(&self, listed: Vec<&JobView>) -> Vec<JobView> {
        let requests: Vec<_> = listed.into_iter().map(|job| self.client.job(&job.id)).collect();
        let shown: Vec<_> = stream::iter(requests).buffered(SHOWN_MAX).collect().await;
        shown.into_iter().flatten().collect()
    }

    /// Adds jobs to the index, which may already have later ones. `listed` begins with the latest.
    fn add_in_order(&self, found: &[IndexedJob], listed: &[JobView]) {
        let entry = |job: &JobView| found.iter().find(|entry| entry.id == job.id);
        for job in listed.iter().rev().skip_while(|job| entry(job).is_none()) {
            match entry(job) {
                Some(entry) => self.index.add_if_new(entry),
                None => self.index.make_latest(&job.id),
            }
        }
    }

    /// The path of a directory in this project. `None` if it does not belong to this project.
    pub(super) fn folder_of<'a>(&self, directory: &'a Path) -> Option<&'a Path> {
        let folder = directory.strip_prefix(&self.root).ok()?;
        // Another project may be below this one.
        let mut between = directory.ancestors().take_while(|above| *above != self.root);
        (!between.any(|above| above.join(".git").exists())).then_some(folder)
    }

    /// The entry that the submission of a job has written. `None` for a job of another project.
    pub(super) fn as_submitted(&self, job: &JobView) -> Option<IndexedJob> {
        Some(entry_for(job, &self.root, self.folder_of(directory_of(job)?)?))
    }

    /// `None` if the results of a job of this project have arrived. Its user may have deleted them.
    async fn entry_of_own(&self, job: &JobView, indexed: &IndexedJob) -> Option<IndexedJob> {
        let is_plain = indexed.results.named.is_empty();
        match Arrival::of(job, None) {
            Arrival::Coming | Arrival::Late => return Some(indexed.clone()),
            Arrival::Unknown if !job.state.is_ended() => {
                return (!is_plain).then(|| indexed.clone());
            }
            Arrival::Ended if indexed.scope() == Scope::Named => return None,
            _ if job.files_removed.is_some() || !job.has_run() => return None,
            _ => {}
        }
        if indexed.scope() != Scope::Named
            && let Some(account) = account_from_node(self.client, job, indexed.scope()).await
        {
            return Some(IndexedJob { has_arrived: true, account, ..indexed.clone() });
        }
        let items = self.client.items_of(&job.id, job.node.as_deref()).await;
        let is_undelivered = items.first()?.1.kind == DiskKind::Undelivered && job.node.is_some();
        is_undelivered.then(|| indexed.clone())
    }
}

/// Whether the nodes of a job may have files that it has written beside its `--out` paths.
fn may_have_unnamed_files(job: &JobView, indexed: &IndexedJob) -> bool {
    indexed.scope() == Scope::Named && job.has_run() && job.files_removed.is_none()
}

/// Where a job was submitted. `None` if it has run in a directory of its node.
pub(super) fn directory_of(job: &JobView) -> Option<&Path> {
    let directory = Path::new(job.command_line.as_ref()?.directory.as_ref()?);
    option_values(job, "--chdir=").next().is_none().then_some(directory)
}

/// The entry of a job that was submitted in this folder of a project.
pub(super) fn entry_for(job: &JobView, root: &Path, folder: &Path) -> IndexedJob {
    let patterns = patterns_of(job, root, folder);
    let mut results = Results::of_new_files("".into(), folder.as_os_str().as_bytes());
    if !patterns.is_empty() {
        results.named.clone_from(&patterns);
        results.wanted = Wanted { patterns, bytes_max: u64::MAX, ..results.wanted };
    }
    IndexedJob {
        id: job.id.clone(),
        results,
        is_inferred: job.details.infers_results,
        ..IndexedJob::default()
    }
}
