//! Gives tasks copies of their jobs' files, and other nodes the files that they need.

mod borrowed;
mod data;
mod download;
mod early;
mod hold;
mod inputs;
mod peers;
mod room;
mod serving;
mod turns;
mod url_data;

use std::io;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use bytesize::ByteSize;
use tokio::sync::watch;
use tokio::time::timeout;

use self::borrowed::DirectSenders;
pub(crate) use self::data::{DataPlace, Wanted, places, report_data};
pub(crate) use self::download::name_of;
use self::early::EarlyData;
pub(crate) use self::early::takes_any_task;
pub(crate) use self::inputs::{Inputs, MoveStep, Sharing, ToStage};
use self::turns::Turns;
use super::executor::starting::Starting;
use super::home::sharing::Jobs;
use super::inbox::Inbox;
use super::links::{self, Links};
use crate::clock;
use crate::config::Config;
use crate::content::{self, Checksums, CopyError, CopyOwner, Fetch, FetchError, Store};
use crate::content::{packed_bytes, rate_and_rest};
use crate::fs::lane::Lane;
use crate::fs::permits::Permits;
use crate::fs::space::NoRoom;
use crate::model::compat::sentences::Sentence;
use crate::model::files::{FileHash, JobFiles, Manifest};
use crate::model::grant::Refusal;
use crate::model::id::NodeId;
use crate::model::results::Carried;
use crate::model::signed::Key;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::model::transfer::ToSource;
use crate::net::{self, NetError};
use crate::runtime::{Project, TaskFiles, WorkFolder};
use crate::wire::FILES;
use crate::wire::stream::{Ends, StreamError, split};

/// How long a task waits for its files while their home is not there. Its GPUs are in use during
/// this time. If the home comes back later, it starts the job again.
const GONE_AFTER: Duration = Duration::from_secs(20);

/// Time between two attempts to reach the home.
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// How often the user hears how much is left.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// The user hears that so many bytes are copied on the node itself.
const SLOW_BYTES: u64 = 256 * 1024 * 1024;

/// How often files are fetched again because the stored ones were damaged.
const REPAIRS_MAX: usize = 4;

/// See [`FolderLanes`]. A task can make each request of its user take hours. So one home, and one
/// user of a home, can have only some of the threads.
const FOLDER_THREADS: u32 = 8;
const HOME_THREADS: usize = 4;
const USER_THREADS: usize = 2;

/// Threads that take the checksums of results. Nobody waits for them.
const SEALING_THREADS: u32 = 2;

/// The files of jobs on this node.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    pub(crate) store: Store,
    pub(crate) me: NodeId,
    pub(crate) key: Arc<Key>,
    pub(crate) net: net::Handle,
    pub(crate) links: watch::Receiver<Links>,
    pub(crate) inbox: Inbox,
    pub(crate) jobs: Jobs,
    /// One for each folder with data that is being prepared, and for the results of each task.
    pub(crate) preparing: Permits,
    pub(crate) folders: FolderLanes,
    sealing: Lane,
    turns: Turns,
    early: EarlyData,
    inputs: inputs::Remembered,
    /// The space that a task has lacked last.
    lack: watch::Sender<Option<NoRoom>>,
    pub(crate) lenders: DirectSenders,
}

/// Threads for the folders of tasks.
#[derive(Clone, Debug)]
pub(crate) struct FolderLanes {
    /// They read and write files for users. They may read for minutes.
    pub(crate) files: Lane,
    /// They find and hash the files that users want. They may read for hours.
    pub(crate) collecting: Lane,
    /// They read metrics, which views ask for again and again.
    pub(crate) metrics: Lane,
}

impl FolderLanes {
    /// The threads for the jobs of one user. Only their home knows who that is.
    pub(crate) fn of(&self, home: NodeId, owner: &str) -> Self {
        let (node, user) = (home.to_string(), format!("{owner}@{home}"));
        let part = |lane: &Lane| lane.part(&node, HOME_THREADS).part(&user, USER_THREADS);
        Self {
            files: part(&self.files),
            collecting: part(&self.collecting),
            metrics: part(&self.metrics),
        }
    }
}

impl Files {
    /// Opens the store in the state folder.
    pub(crate) fn open(
        config: &Config,
        key: &Key,
        net: &net::Handle,
        links: &watch::Receiver<Links>,
        inbox: &Inbox,
    ) -> Result<Self> {
        let folder = config.paths.dir.join("files");
        let store = Store::open(folder.clone(), config.files_max_bytes)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let (net, links, inbox) = (net.clone(), links.clone(), inbox.clone());
        Ok(Self {
            store,
            me: key.id(),
            key: Arc::new(key.clone()),
            net,
            links,
            inbox,
            jobs: Jobs::default(),
            preparing: Permits::default(),
            sealing: Lane::new(SEALING_THREADS),
            turns: Turns::default(),
            early: EarlyData::default(),
            inputs: Arc::default(),
            lack: watch::Sender::default(),
            lenders: DirectSenders::new(),
            folders: FolderLanes {
                files: Lane::new(FOLDER_THREADS),
                collecting: Lane::new(FOLDER_THREADS),
                metrics: Lane::new(FOLDER_THREADS),
            },
        })
    }

    /// Copies the files of a task's job, with places for its data. Gets from its home what is not
    /// here.
    pub(crate) async fn prepare(
        &self,
        (task, files, carried): (TaskId, &JobFiles, Option<&Carried>),
        (places, sharing): (&[DataPlace], &Sharing<'_>),
        (home, home_name): (NodeId, &str),
        owner: &CopyOwner,
        starting: &Starting,
    ) -> Result<Project, Refusal> {
        let mut earlier = earlier(task, carried);
        let prepare = async {
            for _ in 0..REPAIRS_MAX {
                let first = ToSource::ForTask(task);
                let mut sent =
                    self.manifest(first, files.manifest, home, home_name, starting).await?;
                let mut carried = None;
                let mut edits = Manifest::default();
                if let Some(hash) = self.carried(&mut earlier, home, home_name, starting).await? {
                    let overlay = self.store.overlay(Some(hash)).await.map_err(disk_error)?;
                    sent = content::with_results(&sent, &overlay.edits).into();
                    carried = Some((hash, Arc::new(overlay.results)));
                    edits = overlay.edits;
                }
                let mut manifest =
                    self.with_inputs((files, Arc::clone(&sent)), (places, sharing), owner).await?;
                if let Some(later) = content::later_edits(&edits, &owner.inherited.changes) {
                    manifest = content::with_results(&manifest, &later).into();
                }
                data::make_places(&mut manifest, places)?;
                if !manifest.has_folder(&files.folder) {
                    return Err(refuse("the directory to start in is not one of its files", false));
                }
                if manifest.bytes() >= SLOW_BYTES {
                    starting.tell("copying the files of the job".into());
                }
                let has_results =
                    carried.is_some() || owner.inherited.changes != Manifest::default();
                let name = task.to_string();
                let at_start = match &carried {
                    Some((_, results)) => content::with_results(&manifest, results).into(),
                    None => Arc::clone(&manifest),
                };
                match self.store.copy(files, manifest, carried.clone(), name, owner.clone()).await {
                    Ok(mut project) => {
                        project.copies.at_start = Some(at_start);
                        if has_results {
                            let carried = carried.as_ref().map(|(_, results)| &**results);
                            content::edits::note_sent(&mut project.copies, &sent, carried);
                        }
                        let shown = self.store.show_edits(project, edits, owner).await;
                        return shown.map_err(disk_error);
                    }
                    Err(CopyError::Missing { path, is_carried: false }) if home == self.me => {
                        let why =
                            format!("`{path}` is damaged on {home_name}: submit the job again");
                        return Err(refuse(why, false));
                    }
                    Err(CopyError::Missing { path, .. }) => {
                        tracing::warn!(%task, path, "getting a damaged file again");
                    }
                    Err(CopyError::Io(error)) => {
                        self.note_lack(&error);
                        return Err(refuse(format!("cannot copy its files: {error}"), true));
                    }
                }
            }
            Err(refuse("its files are damaged again and again: check the disk", true))
        };
        tokio::select! {
            prepared = prepare => prepared,
            () = starting.stopped() => Err(refuse("it was cancelled", false)),
        }
    }

    /// Takes the checksums of what an ended task has written.
    pub(crate) async fn seal(&self, task: TaskId, tasks: &TaskFiles) {
        let path = tasks.folder(task);
        let seal = move || WorkFolder::open(path, None)?.map_or(Ok(()), Checksums::seal);
        if let Err(error) = self.sealing.run(seal).await {
            tracing::debug!(%task, %error, "cannot take the checksums of a task's files");
        }
    }

    /// Gets the job's edits and the results of the attempt before. If they are gone, it gets those
    /// that its home had before.
    async fn carried(
        &self,
        earlier: &mut Vec<(FileHash, ToSource)>,
        home: NodeId,
        home_name: &str,
        starting: &Starting,
    ) -> Result<Option<FileHash>, Refusal> {
        while let Some((hash, first)) = earlier.last().cloned() {
            let manifest = self.manifest(first, hash, home, home_name, starting).await;
            if unless_gone(manifest, earlier.len() > 1, starting)?.is_some() {
                return Ok(Some(hash));
            }
            earlier.pop();
        }
        Ok(None)
    }

    /// The manifest of a task's job, once all contents are here.
    pub(crate) async fn manifest(
        &self,
        first: ToSource,
        hash: FileHash,
        home: NodeId,
        home_name: &str,
        starting: &Starting,
    ) -> Result<Arc<Manifest>, Refusal> {
        // This node may have become the home just now.
        if home == self.me && timeout(GONE_AFTER, self.arrived(hash)).await.is_err() {
            return Err(refuse("its files have not arrived at its new home yet", true));
        }
        let failed = |error: io::Error| refuse(error.to_string(), true);
        let store = match home == self.me {
            true => self.store.clone(),
            false => self.store.of_node(home).await.map_err(failed)?,
        };
        loop {
            match store.manifest(hash).await {
                Ok(Some(bytes)) => return store.decode(hash, bytes).await.map_err(failed),
                Ok(None) if home == self.me && self.lenders.is_suspended(hash) => {
                    return Err(refuse(Sentence::SenderSuspended.with(""), true));
                }
                Ok(None) if home == self.me && self.lenders.wait_for(hash).await.is_none() => {
                    let why = "its files are not here any more: submit it again";
                    return Err(refuse(why, false));
                }
                Ok(None) => {}
                Err(error) => return Err(failed(error)),
            }
            let mut fetch = Fetch::new(store.clone(), hash);
            if matches!(first, ToSource::DataForTask(..)) {
                fetch.room = |manifest, missing| missing.saturating_add(packed_bytes(manifest));
                fetch.awaits_flush = true;
            }
            let tell = tell_progress(fetch.left(), home_name, starting);
            tokio::select! {
                fetched = self.fetch(&mut fetch, &first, home) => fetched.map_err(|error| {
                    if let FetchError::Disk(error) = &error {
                        self.note_lack(error);
                    }
                    let why = format!("cannot copy its files from {home_name}: {error}");
                    refuse(why, matches!(error, FetchError::Disk(_) | FetchError::Stream(_)))
                })?,
                never = tell => never,
            }
        }
    }

    /// Gets files from a task's home, or data from others that have it. Continues where it was if
    /// the connection is lost.
    async fn fetch(
        &self,
        fetch: &mut Fetch,
        first: &ToSource,
        home: NodeId,
    ) -> Result<(), FetchError> {
        if let Some(lender) = self.lenders.find(fetch.hash).filter(|_| home == self.me) {
            let hash = fetch.hash;
            let transfer = async { fetch.run(&mut lender.take().await?).await };
            let fetched = self.lenders.unless_suspended((hash, &lender), transfer).await;
            // The user closes the stream as soon as the store has a copy.
            return self.store.manifest(fetch.hash).await?.map_or(fetched, |_| Ok(()));
        }
        if let ToSource::DataForTask(task, data) = *first
            && self.fetch_from_peers(fetch, (task, data), home).await
        {
            return Ok(());
        }
        let left = fetch.left();
        fetch.wants_changes = true;
        let mut before = (0, clock::now());
        loop {
            let fetched = self.fetch_from(home, first.clone(), fetch).await;
            let Err(FetchError::Stream(error)) = fetched else { return fetched };
            let now = (*left.borrow(), clock::now());
            if now.0 != before.0 {
                before = now;
            } else if now.1.since(before.1) >= GONE_AFTER {
                return Err(error.into());
            }
            tracing::debug!(?first, %error, "cannot get the files of a job; trying again");
            clock::sleep_until(Some(now.1 + TRY_AGAIN)).await;
        }
    }

    /// Gets files from a node, once.
    async fn fetch_from(
        &self,
        node: NodeId,
        first: ToSource,
        fetch: &mut Fetch,
    ) -> Result<(), FetchError> {
        fetch.run(&mut self.connect(node, &first).await?).await
    }

    /// Opens a stream for files, and sends its first message.
    pub(crate) async fn connect(
        &self,
        node: NodeId,
        first: &(impl serde::Serialize + Sync),
    ) -> Result<Ends, FetchError> {
        match links::open(&self.net, &self.links, node, FILES).await {
            Ok(stream) => {
                let mut ends = split(content::stream(stream));
                ends.1.message(first).await?;
                Ok(ends)
            }
            Err(error @ NetError::Unsupported) => Err(FetchError::Refused(error.to_string())),
            Err(error) => Err(StreamError::from(io::Error::other(error)).into()),
        }
    }
}

/// Tells the user how far a transfer is, of which these bytes are left. Never returns.
pub(super) async fn tell_progress(
    left: watch::Receiver<u64>,
    from: &str,
    starting: &Starting,
) -> ! {
    let mut start = None;
    loop {
        clock::sleep_until(Some(clock::now() + TELL_EVERY)).await;
        let (left, now) = (*left.borrow(), clock::now());
        if left == 0 {
            if start.is_none() {
                starting.tell(format!("waiting for {from}, which may send to another node first"));
            }
            continue;
        }
        let (at_first, since) = *start.get_or_insert((left, now));
        let rest = rate_and_rest(at_first.saturating_sub(left), left, now.since(since));
        starting.tell(format!("copying {} from {from}{rest}", ByteSize(left).display().si()));
    }
}

/// The results that an attempt may start with, the best last, and how to ask the home for them.
fn earlier(task: TaskId, carried: Option<&Carried>) -> Vec<(FileHash, ToSource)> {
    let Some(carried) = carried else { return Vec::new() };
    let before = carried.before.map(|hash| (hash, ToSource::CarriedBeforeForTask(task)));
    let latest = carried.latest.map(|hash| (hash, ToSource::CarriedForTask(task)));
    before.into_iter().chain(latest).collect()
}

/// The results of the attempt before. Without them the job would begin again, and replace them with
/// older ones. So that happens only if they will never come, and its user hears of it.
fn unless_gone(
    carried: Result<Arc<Manifest>, Refusal>,
    has_older: bool,
    starting: &Starting,
) -> Result<Option<Arc<Manifest>>, Refusal> {
    match carried {
        Ok(manifest) => Ok(Some(manifest)),
        Err(Refusal::CannotStart { why, elsewhere: false }) => {
            tracing::warn!(why, has_older, "starting without the latest results");
            let without = if has_older { "with older results than" } else { "without" };
            starting.tell(format!("starting {without} those of the attempt before: {why}"));
            Ok(None)
        }
        Err(refusal) => Err(refusal),
    }
}

/// The disk does not take the data of a task.
fn disk_error(error: impl std::fmt::Display) -> Refusal {
    refuse(format!("cannot store its data: {error}"), true)
}

fn refuse(why: impl Into<String>, elsewhere: bool) -> Refusal {
    Refusal::CannotStart { why: why.into(), elsewhere }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::executor::starting::Step;

    #[test]
    fn a_job_begins_without_earlier_results_only_if_they_are_gone_for_good() {
        let starting = Starting::default();
        let late = refuse("the connection was lost", true);
        assert_eq!(unless_gone(Err(late.clone()), false, &starting), Err(late));
        assert_eq!(*starting.steps().borrow(), Step::Preparing(String::new()));
        let gone = unless_gone(Err(refuse("they were removed", false)), false, &starting);
        assert_eq!(gone, Ok(None));
        let Step::Preparing(told) = starting.steps().borrow().clone() else { panic!() };
        assert!(told.ends_with("before: they were removed"));
    }
}
