//! Fills a new index from what the daemon knows: the index may have been deleted, or the project
//! may be a copy of another one.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use futures::future::join_all;
use serde_bytes::ByteBuf;

use super::observe::{JOBS_MAX, out_paths};
use super::{Search, lacking};
use crate::api::disk::DiskKind;
use crate::api::{JobView, Results};
use crate::client::project::Tracked;
use crate::model::id::whole_job;
use crate::model::order::Order as _;
use crate::model::outside::OUTSIDE;
use crate::model::results::Wanted;
use crate::model::time::WallTime;
use crate::results::arrival::Arrival;
use crate::results::index::{Common, IndexedJob};
use crate::results::indexes::{index_of, index_with};
use crate::results::rebuild::account_from_node;
use crate::results::scope::Scope;
use crate::results::wanted::{option_values, patterns_of};

/// So many of the user's latest jobs are looked at, whatever their project.
const SHOWN_MAX: usize = 32;

impl Search<'_> {
    /// Adds the user's jobs that may have newer results than this directory.
    pub(super) async fn discover(&self) {
        let has_job_with_results = self.index.jobs().iter().any(|job| job.scope() != Scope::Plain);
        if has_job_with_results && !self.index.coverage().is_new {
            return;
        }
        let Ok(mut listed) = self.client.own_jobs().await else { return };
        listed.retain(|job| job.details.service.is_none());
        listed.order_by_key(|job| std::cmp::Reverse(job.submitted.clone()));
        // A list does not have the directories.
        let (latest, older) = listed.split_at(listed.len().min(SHOWN_MAX));
        let shown = latest.iter().map(|job| self.client.job(&job.id));
        let jobs: Vec<_> = join_all(shown).await.into_iter().flatten().collect();
        let unknown = jobs.iter().filter(|job| self.index.job(&job.id).is_none());
        let (own, others): (Vec<_>, Vec<_>) =
            unknown.partition(|job| self.as_submitted(job).is_some());

        let mut found = Vec::new();
        for job in own.iter().take(JOBS_MAX) {
            let Some(indexed) = self.as_submitted(job) else { continue };
            found.extend(self.entry_of_own(job, indexed).await);
        }
        let ended = others.iter().filter(|job| job.state.is_ended()).take(JOBS_MAX);
        for (position, job) in ended.enumerate() {
            found.extend(self.entry_of_original(job, position < lacking::JOBS_MAX).await);
        }

        let coverage = Box::pin(self.restore(&jobs, older)).await;
        self.add_in_order(&found, latest);
        self.index.set_coverage(coverage);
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
    async fn entry_of_own(&self, job: &JobView, indexed: IndexedJob) -> Option<IndexedJob> {
        let is_plain = indexed.results.named.is_empty();
        match Arrival::of(job, None) {
            Arrival::Coming | Arrival::Late => return Some(indexed),
            Arrival::Unknown if !job.state.is_ended() => return (!is_plain).then_some(indexed),
            Arrival::Ended if indexed.scope() == Scope::Named => {
                Box::pin(self.tell_lacking_without_index(&indexed)).await;
                return None;
            }
            _ if job.files_removed.is_some() || !job.has_run() => {
                return None;
            }
            _ => {}
        }
        if indexed.scope() != Scope::Named
            && let Some(account) = account_from_node(self.client, job, indexed.scope()).await
        {
            return Some(IndexedJob { has_arrived: true, account, ..indexed });
        }
        let items = self.client.items_of(&job.id, job.node.as_deref()).await;
        if items.first()?.1.kind == DiskKind::Undelivered && job.node.is_some() {
            return Some(indexed);
        }
        Box::pin(self.tell_lacking_without_index(&indexed)).await;
        None
    }

    /// The entry of a job of another directory, if this project was copied from there before the
    /// job's results had arrived. The sign is an earlier version of one of those results.
    async fn entry_of_original(&self, job: &JobView, is_latest: bool) -> Option<IndexedJob> {
        let directory = Path::new(job.command_line.as_ref()?.directory.as_ref()?);
        let Some((root, indexed)) = index_with(job) else {
            // Without the index of that directory, nothing tells what the copy lacks.
            if is_latest && self.uncovered(job).is_some() {
                self.tell_meant_for("may start", job, directory);
            }
            return None;
        };
        if !self.has_entries_of(root) {
            return None;
        }
        let was_on_way = |copied: WallTime| {
            indexed.submitted <= copied && (!indexed.has_arrived || copied <= indexed.arrived)
        };
        let is_newer = self.time_of_birth().map_or(!indexed.has_arrived, was_on_way);
        let is_alike = out_paths(&indexed).any(|path| self.selection.reaches(path));
        if !is_newer && is_latest && self.time_of_birth() >= Some(indexed.submitted) {
            Box::pin(self.tell_lacking_in_copy(&indexed, &index_of(root))).await;
            if is_alike && self.lacks_results_of(root, &job.id) {
                self.tell_meant_for("starts", job, directory);
            }
        }
        if !is_alike || !is_newer || !job.has_run() {
            return None;
        }

        let mut files: Vec<(ByteBuf, Common)> = index_of(root).files_in(b"");
        files.retain(|(_, common)| common.job == job.id);
        for (path, common) in files {
            self.index.set_common(&path, Common { stamp: None, ..common });
        }
        let indexed = IndexedJob {
            is_of_original: true,
            submitted: WallTime::default(),
            downloader: None,
            ..indexed
        };
        // A copy that was made during the job may be meant to keep its step.
        let may_continue = !indexed.has_arrived
            && job.array.is_none()
            && self.has_version_of(&indexed, job).await == Some(true);
        if !may_continue {
            self.tell_meant_for("starts", job, directory);
            return None;
        }
        Some(indexed)
    }

    /// Whether `original` has a result of a job that the new job wants, and this project has an
    /// older file or none. A copy of an early copy is younger than the results that it lacks.
    fn lacks_results_of(&self, original: &Path, job: &str) -> bool {
        let modified = |root: &Path, path: &[u8]| {
            root.join(OsStr::from_bytes(path)).metadata().and_then(|it| it.modified()).ok()
        };
        index_of(original).files_in(b"").iter().any(|(path, common)| {
            whole_job(&common.job) == job
                && self.selection.has(path)
                && modified(&self.root, path) < modified(original, path)
        })
    }

    /// `starts` is "starts" or "may start".
    fn tell_meant_for(&self, starts: &str, job: &JobView, directory: &Path) {
        self.progress.message(&format!(
            "the job {starts} without the results of job {}, which were meant for {}; if this is a \
             copy of that directory, first run: gpuvine pull {0} --to .",
            job.id,
            directory.display()
        ));
    }

    /// Whether another directory has most of the entries at the top of this project.
    pub(super) fn has_entries_of(&self, other: &Path) -> bool {
        let entries = self.root.read_dir().into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name());
        // The options of the new job may just have created the second folder.
        let names = names.filter(|name| name != ".git" && name != OUTSIDE);
        let (same, own): (Vec<_>, Vec<_>) = names.partition(|name| other.join(name).exists());
        same.len() > own.len()
    }

    pub(super) fn time_of_birth(&self) -> Option<WallTime> {
        let birth = self.root.metadata().ok()?.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
        // The times of files are coarser than the clock.
        Some(WallTime(u64::try_from(birth.as_millis()).ok()? + 10))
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
