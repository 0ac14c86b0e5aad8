//! The database: jobs, peers, tickets and data about this node.
//!
//! It is read only at the start, so it is a log of changes (`log.rs`, `rows.rs`). When half of the
//! log is out of date, the rest is written to a new one; also soon after a job with secrets has
//! ended (`scrub.rs`).

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::log::{Damage, Log, NAMES, open_private};
use super::rows::{Index, Key, commits, put};
use super::scrub::Scrub;
use super::{Loaded, PEERS_MAX, StoreError, StoreWrite, upgrade};
use crate::best_effort;
use crate::clock;
use crate::model::id::{Incarnation, JobId, NodeId, SpecHash, Term};
use crate::model::order::Order as _;
use crate::model::replica::Holders;
use crate::model::task::SharedSpec;
use crate::model::time::{Instant, WallTime};

/// The folder of the database in a state folder, and the file in it that the daemon locks.
const FOLDER: &str = "database";
const LOCK: &str = "lock";

/// Bytes by which the log grows at least before it is compacted.
const GROWTH_MIN: u64 = 1024 * 1024;

/// Most jobs that a note names.
const NAMED_MAX: usize = 20;

/// An open database.
#[derive(Debug)]
pub(super) struct Database {
    folder: PathBuf,
    /// `None` if it has to be opened again.
    log: Option<Log>,
    /// The size of the log at which it is compacted.
    compact_at: u64,
    /// The specs in the log, and the jobs that still need one.
    specs: HashSet<SpecHash>,
    spec_of_job: HashMap<JobId, SpecHash>,
    /// When each peer was last seen.
    peers: HashMap<NodeId, WallTime>,
    scrub: Scrub,
    /// Keeps other daemons out.
    lock: File,
}

/// Whether a daemon has opened the database of a state folder.
pub(crate) fn is_in_use(state: &Path) -> bool {
    let lock = File::open(state.join(FOLDER).join(LOCK));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

impl Database {
    /// Opens the database of a state folder, or creates it. Repairs a damaged one.
    pub(super) fn open(state: &Path) -> Result<(Self, Loaded), StoreError> {
        let folder = state.join(FOLDER);
        let fail = |source| StoreError::File { path: folder.clone(), source };
        match fs::DirBuilder::new().mode(0o700).create(&folder) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created.and_then(|()| File::open(state)?.sync_all()).map_err(fail)?,
        }
        let lock = open_private(&folder.join(LOCK)).map_err(fail)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => StoreError::Busy(state.to_owned()),
            TryLockError::Error(source) => fail(source),
        })?;
        let (specs, spec_of_job, peers) = Default::default();
        let mut database = Self {
            folder: folder.clone(),
            log: None,
            compact_at: 0,
            specs,
            spec_of_job,
            peers,
            scrub: Scrub::default(),
            lock,
        };
        if !Log::exists(&folder).map_err(fail)? {
            let rows = upgrade::read(state)?;
            Log::create(&folder, commits(rows.into_iter().map(Ok))).map_err(fail)?;
        }
        let loaded = database.load().map_err(fail)?;
        upgrade::finish(state)?;
        Ok((database, loaded))
    }

    fn load(&mut self) -> io::Result<Loaded> {
        let mut log = Log::open(&self.folder)?;
        let (mut index, damage) = Index::of(&mut log)?;
        let mut loaded = Loaded { notes: self.repairs(&damage), ..Loaded::default() };
        self.compact_at = GROWTH_MIN;
        let mut unreadable = 0;
        for row in index.rows(&log) {
            let (key, Some(value)) = row? else { continue };
            // Specs are not removed one by one. Only those that are in use count, below.
            if !matches!(key, Key::Spec(_)) {
                self.compact_at += 2 * value.len() as u64;
            }
            if let Err(error) = loaded.add(key, &value) {
                tracing::warn!(?key, %error, "ignoring a record that this version cannot read");
                unreadable += 1;
            }
        }
        if unreadable > 0 {
            loaded.notes.push(format!(
                "{unreadable} records of the database cannot be read: see the daemon's log"
            ));
        }
        match damage.lost {
            Some(place) => {
                self.set_aside(&log, place, &mut index, &mut loaded)?;
                self.log()?;
            }
            None => self.log = Some(log),
        }
        let mut jobs = std::mem::take(&mut loaded.jobs);
        for record in &mut jobs {
            loaded.find_spec(record);
            self.spec_of_job
                .extend(record.spec.task.as_ref().map(|spec| (record.spec.id, spec.hash())));
        }
        jobs.order_by_key(|record| record.spec.id);
        loaded.jobs = jobs;
        self.scrub = Scrub::new(&loaded, index.has_old_registers);
        self.specs = self.spec_of_job.values().copied().collect();
        let used = self.specs.iter().filter_map(|hash| loaded.specs.get(hash));
        self.compact_at += used.map(|spec| 2 * spec.size() as u64).sum::<u64>();
        self.peers = loaded.peers.iter().map(|(node, peer)| (*node, peer.seen)).collect();
        self.forget_oldest_peers();
        loaded.peers.retain(|(node, _)| self.peers.contains_key(node));
        Ok(loaded)
    }

    /// Tells the operator which files were repaired.
    fn repairs(&self, damage: &Damage) -> Vec<String> {
        let note = |index: usize| {
            Some(format!(
                "{} was damaged near byte {} and is repaired from {}: check the disk",
                self.folder.join(NAMES[index]).display(),
                damage.repaired[index]?,
                NAMES[1 - index],
            ))
        };
        (0..2).filter_map(note).collect()
    }

    /// Both files are damaged at this place. Keeps them for diagnosis, and writes what can be read
    /// to a new log. A job that had not ended before that place may have run since. It is left out,
    /// unless other nodes know better.
    fn set_aside(
        &self,
        log: &Log,
        place: u64,
        index: &mut Index,
        loaded: &mut Loaded,
    ) -> io::Result<()> {
        let is_doubtful =
            |key, holders: &Holders| holders.all().count() <= 1 && index.is_before(key, place);
        let jobs = loaded.jobs.extract_if(.., |it| {
            !it.state.is_ended() && is_doubtful(Key::Job(it.spec.id), &it.holders)
        });
        let mut jobs: Vec<JobId> = jobs.map(|record| record.spec.id).collect();
        let registers = loaded.registers.extract_if(.., |(job, register)| {
            let unended = register.replica().filter(|replica| !replica.ended);
            unended.is_some_and(|replica| is_doubtful(Key::Register(*job), &replica.holders))
        });
        let mut removed: HashSet<Key> = registers.map(|(job, _)| Key::Register(job)).collect();
        removed.extend(jobs.iter().copied().map(Key::Job));
        index.retain(|key| !removed.contains(key));
        let mut names = (1..1_000).map(|number| self.folder.join(format!("damaged-{number}")));
        let aside = names.find(|aside| !aside.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
        fs::create_dir(&aside)?;
        NAMES.iter().try_for_each(|it| fs::hard_link(self.folder.join(it), aside.join(it)))?;
        Log::create(&self.folder, commits(index.rows(log)))
            .inspect_err(|_| best_effort::remove_dir_all(&aside))?;
        loaded.notes.push(format!(
            "both files of the database were damaged near byte {place} and moved to {}; {} jobs \
             could be read: check that none is missing",
            aside.display(),
            loaded.jobs.len()
        ));
        if !jobs.is_empty() {
            jobs.sort_unstable();
            let mut named: Vec<_> = jobs.iter().take(NAMED_MAX).map(JobId::to_string).collect();
            named.extend(
                (jobs.len() > NAMED_MAX).then(|| format!("{} more", jobs.len() - NAMED_MAX)),
            );
            loaded.notes.push(format!(
                "the latest state of these jobs may be lost: {}; if `gpuvine jobs` does not list \
                 one, check whether it has run before you submit it again",
                named.join(", ")
            ));
        }
        Ok(())
    }

    /// Writes changes in one commit, which is on disk on return. Can be retried after a failure,
    /// for example when the disk was full.
    pub(super) fn write(
        &mut self,
        changes: &[StoreWrite],
        incarnation: Incarnation,
        term: Term,
    ) -> Result<(), StoreError> {
        let (mut commit, mut new_specs) = (Vec::new(), HashSet::new());
        for change in changes {
            if let Some(spec) = spec_of(change)
                && !self.specs.contains(&spec.hash())
                && new_specs.insert(spec.hash())
            {
                put(Key::Spec(spec.hash()), Some(&**spec), &mut commit);
            }
            change.put(&mut commit);
        }
        StoreWrite::Incarnation(incarnation).put(&mut commit);
        StoreWrite::Term(term).put(&mut commit);
        let written = self.log().and_then(|log| log.append(&commit));
        written.map_err(|source| StoreError::File { path: self.folder.clone(), source })?;
        self.specs.extend(new_specs);
        for change in changes {
            self.scrub.written(change);
            match (change, change.key(), spec_of(change)) {
                (StoreWrite::Peer(node, peer), ..) => _ = self.peers.insert(*node, peer.seen),
                (_, Key::Job(job), Some(spec)) => _ = self.spec_of_job.insert(job, spec.hash()),
                (_, Key::Job(job), None) => _ = self.spec_of_job.remove(&job),
                _ => {}
            }
        }
        Ok(())
    }

    fn log(&mut self) -> io::Result<&mut Log> {
        let log = match self.log.take() {
            Some(log) => log,
            None => {
                let mut log = Log::open(&self.folder)?;
                check_complete(&log.recover(|_, _| Ok(()))?)?;
                log
            }
        };
        Ok(self.log.insert(log))
    }

    /// When [`Self::compact_if_due`] has secrets of ended jobs to remove.
    pub(super) fn scrub_due(&self) -> Option<Instant> {
        self.scrub.due()
    }

    /// Removes what is out of date, if that is enough to be worth the time, or has secrets that
    /// must be gone at this time.
    pub(super) fn compact_if_due(&mut self, at: Instant) {
        let size = self.log.as_ref().map_or(0, Log::size);
        if size < self.compact_at && self.scrub.due().is_none_or(|due| at < due) {
            return;
        }
        let began = clock::now();
        let compacted = self.compact();
        self.scrub.compacted(began, compacted.is_ok());
        self.compact_at = match compacted {
            Ok(size) => 2 * size + GROWTH_MIN,
            Err(error) => {
                tracing::warn!(%error, "cannot compact the database; trying again later");
                self.compact_at.max(size + size / 4)
            }
        };
    }

    /// Returns the new size.
    pub(super) fn compact(&mut self) -> io::Result<u64> {
        let (mut index, damage) = Index::of(self.log()?)?;
        self.repairs(&damage).iter().for_each(|note| tracing::warn!("{note}"));
        check_complete(&damage)?;
        self.forget_oldest_peers();
        self.specs = self.spec_of_job.values().copied().collect();
        index.retain(|key| match key {
            Key::Peer(node) => self.peers.contains_key(node),
            Key::Spec(hash) => self.specs.contains(hash),
            _ => true,
        });
        if let Some(old) = self.log.take() {
            Log::create(&self.folder, commits(index.rows(&old)))?;
        }
        Ok(self.log()?.size())
    }

    fn forget_oldest_peers(&mut self) {
        let mut peers: Vec<_> = self.peers.drain().collect();
        peers.order_by_key(|(node, seen)| (Reverse(*seen), *node));
        self.peers.extend(peers.into_iter().take(PEERS_MAX));
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // Closing is not enough while a child process that was just forked has the file open.
        let _ = self.lock.unlock();
    }
}

fn spec_of(change: &StoreWrite) -> Option<&SharedSpec> {
    let StoreWrite::Job(record) = change else { return None };
    record.spec.task.as_ref()
}

fn check_complete(damage: &Damage) -> io::Result<()> {
    let why = "both of its files are damaged: check the disk and restart the daemon";
    damage.lost.map_or(Ok(()), |_| Err(io::Error::new(io::ErrorKind::InvalidData, why)))
}
