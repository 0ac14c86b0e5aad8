//! Data that survives a restart: a database, counters, and secret files.
//!
//! One thread owns the database and writes in groups: requests that arrive within a few
//! milliseconds, or while the disk is busy, share one commit. Every commit is flushed before it is
//! acknowledged. An attached `run` does not wait for the disk: another thread first writes each job
//! change to a journal without a flush, so that it survives the death of the daemon. Numbers that
//! must never decrease (the incarnation and the highest term) are in a separate small file, so that
//! they survive a damaged database.

mod acts;
pub mod atomic_file;
mod counters;
mod database;
mod journal;
mod location;
mod log;
mod queue;
mod rows;
mod scrub;
pub mod secret;
#[cfg(test)]
mod tests;
mod upgrade;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread::JoinHandle;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

pub(crate) use self::acts::{ActFiles, StoredPage};
use self::counters::Counters;
use self::database::Database;
pub(crate) use self::database::is_in_use;
use self::journal::Journal;
use self::queue::{Done, Group, Receiver, Sender, queue};
use self::rows::Key;
use crate::auth::{Credential, Expulsion, TicketId, Used};
use crate::best_effort;
use crate::clock;
use crate::core::jobs::JobRecord;
use crate::core::jobs::register::Register;
use crate::model::id::{Incarnation, JobId, NodeId, SpecHash, Term};
use crate::model::order::Order as _;
use crate::model::report::Report;
use crate::model::results::Delivery;
use crate::model::signed::Signed;
use crate::model::task::SharedSpec;
use crate::model::time::{Duration, WallTime};

/// How long to collect requests for one commit, so that the records of a short job share one. New
/// terms and membership data are written without this delay.
const GROUP_WAIT: Duration = Duration::from_millis(10);

/// How long the journal waits for the database before it is restarted. Job offers wait too.
const CATCH_UP_WAIT: Duration = Duration::from_millis(500);

/// Bytes reserved for a start on a full disk: only a running daemon can remove old files.
const RESERVE: usize = 1024 * 1024;

/// Delay between attempts to write to a disk that has failed.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// Keeps [`Loaded::notes`] until a daemon has started that can show them.
const NOTES: &str = "database/notes";

/// Most peers that are remembered. The ones seen longest ago are forgotten first.
pub const PEERS_MAX: usize = 1_024;

/// An error of the store, or of a secret.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another daemon is using this folder.
    #[error("another gpuvine daemon is using {}", .0.display())]
    Busy(PathBuf),
    /// The folder is a copy, and the original is on this machine.
    #[error(
        "{} is a copy of {}, but each node needs its own state directory: remove the copy and \
         join with a new ticket, or rename the original if it is no longer used",
        folder.display(), original.display()
    )]
    Copy {
        /// The copy.
        folder: PathBuf,
        /// The original folder.
        original: PathBuf,
    },
    /// A file cannot be read or written.
    #[error("cannot use {}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// A file must not be used as it is. The text says why, and what to do.
    #[error("{0}")]
    Unusable(String),
}

/// The data that was found at the start.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The incarnation of this start. It is already on disk.
    pub incarnation: Incarnation,
    /// The highest known term.
    pub term: Term,
    /// The node's join order, if it has one.
    pub seniority: Option<u64>,
    /// The node's credential, if it has joined.
    pub credential: Option<Credential>,
    /// The results of detached jobs that users of this machine want.
    pub deliveries: Vec<(JobId, Delivery)>,
    /// Why the operator has drained the node, if they have.
    pub drained: Option<String>,
    /// The machines that were expelled from the mesh.
    pub expelled: Vec<Signed<Expulsion>>,
    /// The jobs whose home is this node.
    pub jobs: Vec<JobRecord>,
    /// What these jobs run.
    specs: BTreeMap<SpecHash, SharedSpec>,
    /// The registers of detached jobs, of this and other homes.
    pub registers: Vec<(JobId, Register)>,
    /// Known members.
    pub peers: Vec<(NodeId, Peer)>,
    /// Tickets and their uses.
    pub tickets: Vec<(TicketId, Used)>,
    /// Messages for the operator about damaged data.
    pub notes: Vec<String>,
}

/// What is stored about a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// The addresses at which it can be dialled.
    pub addresses: Vec<String>,
    /// When it was last seen, accurate to about a day.
    pub seen: WallTime,
    /// Its latest report; `None` if it was never seen.
    pub report: Option<Signed<Report>>,
}

/// A change to store.
#[derive(Clone, Debug, PartialEq)]
pub enum StoreWrite {
    /// A job's latest record.
    Job(Box<JobRecord>),
    /// The node's credential.
    Credential(Box<Credential>),
    /// Where the results of a detached job go; `None` if that is not remembered any more.
    Delivery(JobId, Option<Box<Delivery>>),
    /// Why the operator has drained the node; `None` if it takes tasks again.
    Drained(Option<String>),
    /// All machines that were expelled from the mesh.
    Expelled(Vec<Signed<Expulsion>>),
    /// Removes a job.
    ForgetJob(JobId),
    /// A higher incarnation of this node.
    Incarnation(Incarnation),
    /// Data about a member.
    Peer(NodeId, Box<Peer>),
    /// The register of a detached job; `None` removes it.
    Register(JobId, Option<Box<Register>>),
    /// The node's join order.
    Seniority(u64),
    /// The highest known term.
    Term(Term),
    /// The uses of a ticket; `None` removes the ticket.
    Ticket(TicketId, Option<Used>),
}

/// Stores changes in the background.
#[derive(Debug)]
pub struct Store {
    requests: Option<Sender>,
    thread: Option<JoinHandle<()>>,
}

/// Stores the changes of `gpuvine init` and `gpuvine join`, without a daemon.
/// `changes` gets the existing data and returns what to store.
///
/// # Errors
/// If the folder is in use or cannot be read.
pub fn write_once(
    folder: &Path,
    changes: impl FnOnce(&Loaded) -> Vec<StoreWrite>,
) -> Result<(), StoreError> {
    let (mut database, loaded) = open_original(folder)?;
    let mut counters = Counters::open(folder)?;
    let mut group = Group::default();
    changes(&loaded).into_iter().for_each(|change| group.add(change, None));
    group.write(&mut database, &mut counters)
}

/// Opens the database of a folder, unless the folder is a copy of another one.
fn open_original(folder: &Path) -> Result<(Database, Loaded), StoreError> {
    let mut opened = Database::open(folder)?;
    let (notes, path) = (&mut opened.1.notes, folder.join(NOTES));
    notes.extend(std::fs::read_to_string(&path).unwrap_or_default().lines().map(String::from));
    notes.sort_unstable();
    notes.dedup();
    if !notes.is_empty() {
        // The disk may be full.
        best_effort::write(path, notes.join("\n"));
    }
    let fail = |source| StoreError::File { path: folder.to_owned(), source };
    match location::original(folder).map_err(fail)? {
        Some(original) => Err(StoreError::Copy { folder: folder.to_owned(), original }),
        None => Ok(opened),
    }
}

impl Store {
    /// Opens the store of a folder, and raises the node's incarnation.
    ///
    /// # Errors
    /// If another daemon is using it, it is a copy, a newer version wrote it, or the disk fails.
    /// Damaged data is not an error: it is repaired or moved aside, and listed in
    /// [`Loaded::notes`].
    pub fn open(folder: &Path) -> Result<(Self, Loaded), StoreError> {
        let fail = |source| StoreError::File { path: folder.to_owned(), source };
        // On a full disk, this makes room for the first commits.
        let reserve = folder.join("reserve");
        best_effort::remove_file(&reserve);
        let (mut database, mut loaded) = open_original(folder)?;
        let mut counters = Counters::open(folder)?;
        // One more than the larger of the two stored values.
        let before = loaded.incarnation.max(counters.incarnation);
        counters.raise(before.next(), loaded.term);
        (loaded.incarnation, loaded.term) = (counters.incarnation, counters.term);
        let changes = journal::read(folder, before).unwrap_or_else(|| outdated(&loaded.jobs));
        let latest: HashMap<_, _> = changes.into_iter().map(|it| (it.key(), it)).collect();
        let mut changes: Vec<StoreWrite> = latest.into_values().collect();
        for change in &mut changes {
            if let StoreWrite::Job(record) = change {
                loaded.find_spec(record);
            }
        }
        if !changes.is_empty() {
            // With the previous incarnation: if the daemon is killed here, the journal is still
            // valid.
            database.write(&changes, before, loaded.term)?;
            loaded.apply(changes);
        }
        // The records have those that they need.
        loaded.specs.clear();
        // In this order: the journal must not be older than the counters.
        let journal = Journal::begin(folder, loaded.incarnation).map_err(fail)?;
        counters.save()?;
        if loaded.credential.is_some() {
            best_effort::remove_file(folder.join(NOTES));
        }
        // For the next start, if there is room.
        best_effort::write(reserve, vec![0; RESERVE]);
        let (requests, receiver) = queue();
        let thread = std::thread::Builder::new()
            .name("journal".into())
            .spawn(move || run_journal(journal, database, counters, &receiver))
            .map_err(fail)?;
        Ok((Self { requests: Some(requests), thread: Some(thread) }, loaded))
    }

    /// Stores a change without waiting. Calls `done` on another thread when it is on disk, unless
    /// many later changes have replaced it before.
    pub fn write(&self, change: StoreWrite, done: Option<impl FnOnce() + Send + 'static>) {
        let done = done.map(|done| Box::new(done) as Done);
        self.send(|group| group.add(change, done));
    }

    /// Answers when every earlier change would survive a loss of power. If the disk is too slow,
    /// the channel may be closed without an answer.
    pub fn synced(&self) -> oneshot::Receiver<()> {
        let (tell, synced) = oneshot::channel();
        // The receiver may be gone.
        self.send(|group| group.when_synced(Box::new(move || _ = tell.send(()))));
        synced
    }

    /// Answers when every earlier job change would survive the death of the daemon, usually after
    /// some microseconds. If the disk is too slow, the channel may be closed without an answer.
    pub fn journaled(&self) -> oneshot::Receiver<()> {
        let (tell, journaled) = oneshot::channel();
        // The receiver may be gone.
        self.send(|group| group.when_journaled(Box::new(move || _ = tell.send(()))));
        journaled
    }

    fn send(&self, add: impl FnOnce(&mut Group)) {
        if let Some(requests) = &self.requests {
            requests.send(add);
        }
    }
}

/// Marks jobs that had not ended when the machine lost power: the database may not contain their
/// latest state.
fn outdated(jobs: &[JobRecord]) -> Vec<StoreWrite> {
    let unended = jobs.iter().filter(|job| !job.state.is_ended() && !job.outdated);
    unended
        .map(|job| StoreWrite::Job(Box::new(JobRecord { outdated: true, ..job.clone() })))
        .collect()
}

impl Loaded {
    /// Adds what a job runs to its record, which only names it. It is missing if the daemon was
    /// killed before the first commit of the job.
    fn find_spec(&self, record: &mut JobRecord) {
        let named = record.spec.task.take();
        record.spec.task = named.and_then(|spec| self.specs.get(&spec.hash()).cloned());
    }

    fn apply(&mut self, changes: Vec<StoreWrite>) {
        let changed: HashSet<Key> = changes.iter().map(StoreWrite::key).collect();
        self.jobs.retain(|record| !changed.contains(&Key::Job(record.spec.id)));
        for change in changes {
            if let StoreWrite::Job(record) = change {
                self.jobs.push(*record);
            }
        }
        self.jobs.order_by_key(|record| record.spec.id);
    }
}

impl Drop for Store {
    /// Writes everything that is queued.
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // The thread has already reported a panic.
            let _ = thread.join();
        }
    }
}

/// The journal's thread. Writes changes to the journal, and passes them on to the database's
/// thread.
fn run_journal(mut journal: Journal, database: Database, counters: Counters, requests: &Receiver) {
    let (commits, receiver) = queue();
    std::thread::scope(|threads| {
        threads.spawn(move || serve(database, counters, &receiver));
        while let Some(mut group) = requests.next() {
            journal.append(group.changes.iter());
            group.on_journaled();
            commits.send(|waiting| waiting.merge(group));
            if journal.is_due() {
                journal.renew(is_caught_up(&commits));
            }
        }
        // The database's thread ends after the last changes.
        drop(commits);
    });
}

/// Waits a short time for the database to write everything. Returns whether it has.
fn is_caught_up(commits: &Sender) -> bool {
    let (tell, told) = mpsc::sync_channel(1);
    // Fails if this is called too late.
    commits.send(|waiting| waiting.when_synced(Box::new(move || _ = tell.try_send(()))));
    told.recv_timeout(CATCH_UP_WAIT).is_ok()
}

/// The database's thread. Writes changes in groups, and calls back after each flush.
fn serve(mut database: Database, mut counters: Counters, requests: &Receiver) {
    loop {
        let next = match database.scrub_due() {
            Some(due) => requests.next_within(due.since(clock::now())),
            None => requests.next().ok_or(mpsc::RecvTimeoutError::Disconnected),
        };
        let mut group = match next {
            Ok(group) => group,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                database.compact_if_due(clock::now());
                continue;
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
        };
        let until = clock::now() + GROUP_WAIT;
        while !group.is_urgent
            && let Ok(later) = requests.next_within(until.since(clock::now()))
        {
            group.merge(later);
        }
        write_group(group, &mut database, &mut counters, requests);
        database.compact_if_due(clock::now());
    }
    // A daemon that stops leaves no secrets of ended jobs.
    if let Some(due) = database.scrub_due() {
        database.compact_if_due(due);
    }
}

/// Writes a group. If the disk is full or fails, tries again before calling back.
fn write_group(
    mut group: Group,
    database: &mut Database,
    counters: &mut Counters,
    requests: &Receiver,
) {
    let mut failed = 0_u32;
    while let Err(error) = group.write(database, counters) {
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        failed += 1;
        if failed.is_power_of_two() {
            tracing::error!(%error, ?cause, "cannot write to the disk; trying again");
        }
        let until = clock::now() + RETRY_EVERY;
        loop {
            match requests.next_within(until.since(clock::now())) {
                Ok(later) => group.merge(later),
                Err(mpsc::RecvTimeoutError::Timeout) => break,
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    if let Err(error) = group.write(database, counters) {
                        tracing::error!(%error, "the last changes were not saved");
                    }
                    return;
                }
            }
        }
    }
    if failed > 0 {
        tracing::info!(failed, "writing to the disk works again");
    }
    group.on_synced();
}

impl Group {
    /// Writes all changes. Incarnations and terms go to the counters.
    fn write(&self, database: &mut Database, counters: &mut Counters) -> Result<(), StoreError> {
        counters.raise(self.incarnation, self.term);
        let raised = counters.save()?;
        if raised || !self.changes.is_empty() {
            database.write(&self.changes, counters.incarnation, counters.term)?;
        }
        Ok(())
    }
}
