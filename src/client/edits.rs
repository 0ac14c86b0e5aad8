//! Sends the edits in a project to the running tasks of a job, and to its home for its next start.
//! The nodes keep the versions, so any process can continue where another has stopped.

mod stored;
mod task;
mod watcher;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::time::timeout;

use self::task::{Task, results_of};
use self::watcher::Watcher;
use super::Error;
use super::job::JobOptions;
pub(crate) use super::project::editable::Source;
use super::project::editable::{Editable, Memory, path_of};
use super::project::{NO_PROJECT, Project};
use super::task_files::TaskFiles;
use crate::api::client::{Client, Edited};
use crate::api::{Code, JobStatus, JobView, NodeView};
use crate::clock::Wait;
use crate::content::edits::Returned;
use crate::fs::stamp::Stamp;
use crate::model::compat::features::Release;
use crate::model::edits::{Applied, NOT_RUNNING, Skipped};
use crate::model::files::{Entry, Kind, Manifest};
use crate::model::id::whole_job;
use crate::model::text::printable_bytes;
use crate::model::time::{Duration, WallTime};
use crate::results::indexes::index_of;
use crate::{clock, spawn};

/// How long the next edit may wait for the report of the last one.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// How long a single `sync` tries to reach the home. A watcher tries again in its next round.
const STORED_WITHIN: Duration = Duration::from_secs(15);

impl Source {
    /// The project that a job with these options would get.
    pub(crate) fn find(options: &JobOptions) -> Result<Self, Error> {
        let project = Project::locate(options)?.ok_or_else(|| Error::usage(NO_PROJECT))?;
        let bytes_max = options.unconfirmed_bytes_max();
        let is_chosen = options.project.is_some();
        Ok(Self { root: project.root, is_chosen, bytes_max, included: Vec::new() })
    }

    /// Adds a value of `--include`. If that is a link, the link itself is meant.
    pub(crate) fn include(&mut self, named: &Path) -> Result<(), Error> {
        let Some(inside) = self.path_inside(named) else {
            let message = format!("--include {}: the project has no such path", named.display());
            return Err(Error::usage(message));
        };
        self.included.push(inside);
        Ok(())
    }

    fn path_inside(&self, named: &Path) -> Option<PathBuf> {
        let path = std::path::absolute(named).ok()?;
        path.symlink_metadata().ok()?;
        let folder = path.parent()?.canonicalize().ok()?;
        Some(folder.strip_prefix(&self.root).ok()?.join(path.file_name()?))
    }
}

/// What one round has changed in a job. On several nodes, each file counts once.
#[derive(Debug, Default)]
pub(crate) struct Synced {
    pub(crate) written: usize,
    pub(crate) bytes: u64,
    pub(crate) deleted: usize,
    /// By their paths from the top of the project.
    pub(crate) skipped: BTreeMap<Vec<u8>, Skipped>,
    /// Why the job would lack the edits after a restart, although its tasks have them.
    pub(crate) unstored: Option<String>,
}

impl Synced {
    fn add(&mut self, applied: Applied) {
        self.written = self.written.max(applied.written);
        self.bytes = self.bytes.max(applied.bytes);
        self.deleted = self.deleted.max(applied.deleted);
        self.skipped.extend(applied.skipped.into_iter().map(|(path, why)| (path.into_vec(), why)));
    }
}

/// Sends the edits of one project to one job.
pub(crate) struct Syncer {
    pub(crate) source: Source,
    /// One for each node of the job, while it runs.
    tasks: Vec<Task>,
    /// What the home has for the next start, and whether it can keep edits at all.
    stored: Task,
    can_store: bool,
    /// The attempt whose nodes were checked.
    attempt: Option<u64>,
    /// The results of that attempt, for each of its nodes, and those of earlier ones.
    results: Vec<Returned>,
    earlier_results: Returned,
    memory: Option<Memory>,
    watcher: Option<Watcher>,
    scan_time: Duration,
    /// The times of edits that the home of the job has got.
    reported: Option<(WallTime, WallTime)>,
}

impl Syncer {
    pub(crate) fn new(source: Source, watches: bool) -> Self {
        Self {
            watcher: watches.then(|| Watcher::new(&source.root)),
            source,
            tasks: Vec::new(),
            stored: Task::default(),
            can_store: true,
            attempt: None,
            results: Vec::new(),
            earlier_results: Returned::default(),
            memory: None,
            scan_time: Duration::ZERO,
            reported: None,
        }
    }

    /// Returns when the project may have changed.
    pub(crate) async fn changed(&self) {
        if let Some(watcher) = &self.watcher {
            watcher.due(self.scan_time).await;
        }
    }

    /// The folder of the project in which the job has started.
    pub(crate) fn start(&self) -> &[u8] {
        &self.tasks.first().unwrap_or(&self.stored).state.start
    }

    /// Like [`Self::send`], but tries again for a while if the job's home cannot store the edits,
    /// for example because the job has started meanwhile, or if the job is about to start again.
    pub(crate) async fn send_once(
        &mut self,
        [client, home]: [&Client; 2],
        job: &JobView,
    ) -> Result<Option<Synced>, Error> {
        let mut job = job.clone();
        let mut earlier: Option<Synced> = None;
        let mut first_failure = None;
        let mut wait = Wait::short("a job to take edits");
        loop {
            let mut sent = Box::pin(self.send([client, home], &job)).await;
            if let Some(earlier) = earlier.take() {
                sent = Ok(Some(match sent {
                    Ok(Some(later)) => Synced { unstored: later.unstored, ..earlier },
                    Ok(None) if job.state.is_ended() => Synced { unstored: None, ..earlier },
                    _ => earlier,
                }));
            }
            let may_mend = match &sent {
                Ok(Some(synced)) => synced.unstored.is_some(),
                Ok(None) => first_failure.is_some() && job.state == JobStatus::Starting,
                Err(failure) if failure.error.message.ends_with(NOT_RUNNING) => true,
                Err(failure) => {
                    let is_of_home =
                        [Code::NoAnswer, Code::NotCopied].map(|code| failure.error.is(code));
                    job.state == JobStatus::Waiting && is_of_home.contains(&true)
                }
            };
            if !may_mend
                || clock::now().since(*first_failure.get_or_insert_with(clock::now))
                    >= STORED_WITHIN
            {
                return sent;
            }

            earlier = sent.ok().flatten();
            wait.pause().await;
            job = home.until_answered(async |home| home.job(&job.id).await).await?;
        }
    }

    /// Sends what has changed. `None` if the job takes no edits at present.
    pub(crate) async fn send(
        &mut self,
        [client, home]: [&Client; 2],
        job: &JobView,
    ) -> Result<Option<Synced>, Error> {
        let ids = match job.state {
            JobStatus::Waiting if job.array.is_none() => {
                self.end_attempt();
                let is_unknown = self.stored.seen.is_empty();
                if !self.can_store || is_unknown && !self.ask_home(home, job).await? {
                    return Ok(None);
                }
                Vec::new()
            }
            _ if job.state == JobStatus::Running || job.array.is_some() => running_tasks(job),
            _ => return Ok(None),
        };
        if job.state != JobStatus::Waiting && ids.is_empty() {
            return Ok(None);
        }
        if !ids.is_empty() && self.attempt != Some(job.attempt) {
            check_nodes(client, job).await?;
            self.end_attempt();
            self.attempt = Some(job.attempt);
        }

        let files: Vec<_> = ids.iter().map(|id| TaskFiles::new(home, id)).collect();
        self.tasks.resize_with(files.len(), || Task::with_edits(self.stored.seen.clone()));
        for (task, files) in self.tasks.iter_mut().zip(&files) {
            task.refresh(files).await?;
        }
        self.check_project(job)?;
        let (project, mut changes) = self.scan(client, job).await?;
        self.leave_out_results(&mut changes, &files).await?;

        let mut synced = Synced::default();
        for ((task, files), changes) in self.tasks.iter_mut().zip(&files).zip(changes) {
            if changes != Manifest::default() {
                let offered = (self.source.root.as_path(), changes, &project.private_folders);
                synced.add(task.offer(offered, self.source.bytes_max, files).await?);
            }
            task.seen.update(&project, &synced.skipped);
        }

        let project = Arc::new(project);
        match Box::pin(self.store(home, job, &project, &files, &mut synced)).await {
            Err(error) if files.is_empty() => return Err(error),
            stored => synced.unstored = stored.err().map(|failure| failure.error.message),
        }
        // The result of a job that ran at the same time is no edit of the user.
        let root = &self.source.root;
        synced.skipped.retain(|path, why| *why != Skipped::Conflict || !is_download(root, path));
        synced.skipped.extend(project.held_back.clone());
        self.report(home, job).await;
        Ok(Some(synced))
    }

    fn end_attempt(&mut self) {
        self.attempt = None;
        self.tasks.clear();
        for results in self.results.drain(..) {
            self.earlier_results.add(&results.encode());
        }
    }

    /// Removes downloaded results from the changes for each task but the one that has made them.
    /// That task learns which version the user has, so that the user can edit the file.
    async fn leave_out_results(
        &mut self,
        changes: &mut [Manifest],
        files: &[TaskFiles<'_>],
    ) -> Result<(), Error> {
        let has_results = self.tasks.first().is_some_and(|task| !task.state.results.is_empty());
        let has_entries = changes.iter().any(|it| !it.entries.is_empty());
        if has_results && has_entries {
            // Only a list from after the scan has each result that the scan has found.
            self.results = futures::future::try_join_all(files.iter().map(results_of)).await?;
        }
        for (rank, changes) in changes.iter_mut().enumerate() {
            let is_offered = |entry: &Entry| {
                let mut all = self.results.iter().chain([&self.earlier_results]);
                self.results.get(rank).is_some_and(|own| own.has(entry))
                    || !all.any(|results| results.has(entry))
            };
            changes.entries.retain(|entry| entry.kind == Kind::Folder || is_offered(entry));
        }
        Ok(())
    }

    /// Refuses another project, which would replace all files of the job.
    fn check_project(&self, job: &JobView) -> Result<(), Error> {
        let Source { root, is_chosen, .. } = &self.source;
        let other = &self.tasks.first().unwrap_or(&self.stored).state.root;
        if *is_chosen || path_of(other) == root {
            return Ok(());
        }
        let other =
            if other.is_empty() { "another directory".into() } else { printable_bytes(other) };
        let told = format!("job {} has the project in {other}, not {}", job.id, root.display());
        Err(Error::usage(told).hint("run the command there, or name a copy with --project DIR"))
    }

    /// Reads the project on another thread. Returns it with the changes for each task.
    async fn scan(
        &mut self,
        client: &Client,
        job: &JobView,
    ) -> Result<(Editable, Vec<Manifest>), Error> {
        let is_from_here = match job.details.submitted_on {
            // Only the first scan needs the answer.
            Some(node) if self.memory.is_none() => client.status().await?.node == node.to_string(),
            _ => false,
        };
        let source = self.source.clone();
        let tasks = std::mem::take(&mut self.tasks);
        let stored = std::mem::take(&mut self.stored);
        let (memory, mut watcher) = (self.memory.take(), self.watcher.take());
        let array_or_job = whole_job(&job.id).to_owned();
        let began = clock::now();
        let scan = spawn::blocking(move || {
            let mut memory =
                memory.unwrap_or_else(|| Memory::of(&source.root, array_or_job, is_from_here));
            let Task { state, common, .. } = tasks.first().unwrap_or(&stored);
            let read = Editable::read(&source, state, common, &mut memory).map(|project| {
                if let Some(watcher) = &mut watcher {
                    watcher.watch(&project.folders, &project.left_out);
                }
                let changes =
                    tasks.iter().map(|task| project.changes(&task.common, &task.seen)).collect();
                (project, changes)
            });
            (tasks, stored, Some(memory), watcher, read)
        });
        let read;
        (self.tasks, self.stored, self.memory, self.watcher, read) =
            scan.await.map_err(std::io::Error::other)?;
        self.scan_time = clock::now().since(began);
        read
    }

    /// Tells the home when the job's code was changed, for `gpuvine show`.
    async fn report(&mut self, home: &Client, job: &JobView) {
        let edited = self.tasks.iter().chain([&self.stored]).find_map(|task| task.state.edited);
        if let Some((first, last)) = edited.filter(|_| edited != self.reported) {
            let times = Edited { first: first.to_string(), last: last.to_string() };
            // A home of 0.2 does not know this request. After other errors, the next round asks.
            if !home.keep_edited(&job.id, &times).await.is_err_and(|error| error.is_temporary()) {
                self.reported = edited;
                // The machine that has submitted a job answers for it, but other machines ask the
                // server that has taken the job over.
                let _ = timeout(REPORTED_WITHIN, report_to_server(home, job, &times)).await;
            }
        }
    }
}

/// Whether a file of the project is as the download of a result has left it.
fn is_download(root: &Path, path: &[u8]) -> bool {
    let file = root.join(path_of(path));
    let Ok(found) = file.symlink_metadata() else { return false };
    let mut arrived = index_of(root).files_in(path).into_iter();
    arrived.any(|(at, common)| *at == path && common.is_at(&file, Stamp::from(&found)))
}

async fn report_to_server(client: &Client, job: &JobView, times: &Edited) -> Result<(), Error> {
    let nodes = client.nodes().await?;
    let Some(server) = nodes.into_iter().find(|node| node.name == job.home) else { return Ok(()) };
    Ok(client.of_home(server.id).keep_edited(&job.id, times).await?)
}

/// The ids of the tasks that take edits.
fn running_tasks(job: &JobView) -> Vec<String> {
    let Some(gang) = &job.gang else { return vec![job.id.clone()] };
    let running = (0_u32..).zip(&gang.tasks).filter(|(_, task)| !task.state.is_ended());
    running.map(|(rank, _)| format!("{}.{rank}", job.id)).collect()
}

/// A node of 0.2 would close the stream without a reason.
async fn check_nodes(client: &Client, job: &JobView) -> Result<(), Error> {
    let runs_it = |node: &&NodeView| {
        let mut tasks = job.gang.iter().flat_map(|gang| &gang.tasks);
        job.node.as_ref() == Some(&node.id) || tasks.any(|task| task.node_name == node.name)
    };
    let nodes = client.nodes().await?;
    let old = nodes.iter().filter(runs_it).find(|node| Release::of(&node.version) <= Release::V0_2);
    let Some(NodeView { name, version, .. }) = old else { return Ok(()) };
    let told = format!("edits need gpuvine 0.3, but {name} has {version}");
    Err(Code::OldDaemon.error(told).hint("use `gpuvine cp`, or run `gpuvine upgrade`").into())
}
