//! Moves ended tasks into the archive, and removes the files that `retention.rs` chooses.
//!
//! Works in steps of at most one second, outside the async runtime's threads, so that starting and
//! inspecting tasks is not delayed.

use std::sync::atomic::Ordering;

use super::retention::{Limits, Retention};
use super::{Change, Files, Notice, Record};
use crate::clock;
use crate::fs::space::Space;
use crate::model::backoff::Backoff;
use crate::model::replica::TaskHome;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::runtime::storage::folders::{
    SHORT_PATHS, bytes, pack, remove, remove_dead_links, tasks,
};
use crate::runtime::storage::output::are_intact;
use crate::runtime::storage::task_files::TaskFiles;

/// Changes per commit, and removals per step.
const CHANGES_MAX: usize = 256;

/// Time limit for removing files in one step.
const STEP: Duration = Duration::from_secs(1);

/// How often the ages of files are checked.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// How long to collect ended tasks for one commit. Shorter at first, so that they do not pile up
/// if the daemon is restarted again and again.
const COLLECT: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(300));

/// Called when an ended task is in the archive, before its folder may be removed.
pub(crate) type Release = Box<dyn Fn(TaskId) + Send>;

/// Called when a task is forgotten before its home has recorded the outcome.
pub(crate) type GiveUp = Box<dyn Fn(TaskId, TaskHome) + Send>;

/// The only writer of the archive.
struct Cleaner {
    files: TaskFiles,
    retention: Retention,
    release: Release,
    give_up: GiveUp,
    loaded: bool,
    /// Changes that are not on the disk yet.
    changes: Vec<Change>,
    /// Whether there is more to remove than one step allows.
    busy: bool,
    /// Whether the last write failed. Used to log a series of failures only once.
    failing: bool,
}

impl TaskFiles {
    /// Sets whether a full disk may cost the oldest files of ended tasks.
    pub(crate) fn allow_removing_results(&self, is_allowed: bool) {
        self.archive.may_make_room.store(is_allowed, Ordering::Relaxed);
    }

    /// Archives ended tasks and removes the oldest files until the daemon stops.
    pub(crate) async fn archive(&self, limits: Limits, release: Release, give_up: GiveUp) {
        let Some(inbox) = self.archive.inbox.lock().take() else { return };
        let cleaner = Cleaner {
            files: self.clone(),
            retention: Retention::new(limits),
            release,
            give_up,
            loaded: false,
            changes: Vec::new(),
            busy: false,
            failing: false,
        };
        cleaner.run(inbox).await;
    }
}

impl Cleaner {
    /// Runs until the daemon stops.
    async fn run(mut self, mut notices: tokio::sync::mpsc::Receiver<Notice>) {
        let mut steps = 0_u32;
        loop {
            let mut batch = Vec::new();
            let rest = if self.busy { Duration::ZERO } else { LOOK_EVERY };
            if self.changes.len() >= CHANGES_MAX {
                // The disk accepts no writes: ended tasks stay in their folders.
                tokio::time::sleep(LOOK_EVERY).await;
            } else if let Ok(first) = tokio::time::timeout(rest, notices.recv()).await {
                let Some(first) = first else { return };
                batch.push(first);
                tokio::time::sleep(COLLECT.wait(steps)).await;
                steps = steps.saturating_add(1);
                while batch.len() < CHANGES_MAX
                    && let Ok(next) = notices.try_recv()
                {
                    batch.push(next);
                }
            }
            let stepped = tokio::task::spawn_blocking(move || {
                self.step(batch);
                self
            });
            self = match stepped.await {
                Ok(back) => back,
                Err(error) => {
                    tracing::error!(%error, "archiving of ended tasks has stopped");
                    return;
                }
            };
        }
    }

    /// Archives ended tasks and removes files that are too old or take too much space.
    fn step(&mut self, notices: Vec<Notice>) {
        if !self.loaded {
            self.load();
        }
        for notice in notices {
            match notice {
                Notice::Ended(record) => self.take_in(*record),
                Notice::Acknowledged(task) => {
                    self.retention.acknowledged(task);
                    self.changes.push(Change::Acknowledged(task));
                }
            }
        }
        self.remove();
        if self.changes.is_empty() {
            return;
        }
        if let Err(error) = self.files.archive.write(&self.changes) {
            self.on_failure(&error);
            self.busy = false;
            return;
        }
        self.failing = false;
        for change in std::mem::take(&mut self.changes) {
            if let Change::Add(record, outputs) = change {
                (self.release)(record.task);
                if outputs.is_some() {
                    self.discard(record.task);
                }
            }
        }
    }

    /// Reads the records of earlier starts.
    fn load(&mut self) {
        remove_dead_links(SHORT_PATHS.as_ref(), &self.files.root);
        let retention = &mut self.retention;
        if let Err(error) = self.files.archive.for_each(|record| retention.insert(record)) {
            self.on_failure(&error);
            return;
        }
        self.loaded = true;
        // Left behind if the daemon was killed between two steps.
        for task in tasks(&self.files.root) {
            let found = self.files.archive.record(task);
            if found.is_ok_and(|found| found.is_some_and(|record| !record.has_folder())) {
                self.discard(task);
            }
        }
    }

    fn on_failure(&mut self, error: &redb::Error) {
        if !std::mem::replace(&mut self.failing, true) {
            tracing::warn!(%error, "cannot archive ended tasks; trying again");
        }
    }

    fn take_in(&mut self, record: Record) {
        let task = record.task;
        let folder = self.files.folder(task);
        if let Err(error) = self.files.remove_copies(task) {
            tracing::warn!(%task, %error, "cannot remove the copies of a job's files");
        }
        // Damaged output stays in the folder: the archive would give it a valid checksum.
        let outputs = pack(&folder, record.totals).filter(|outputs| are_intact(&folder, outputs));
        let files = match outputs {
            Some(_) => Files::Packed,
            None => Files::Folder { bytes: bytes(&folder) },
        };
        let record = Record { files, ..record };
        self.retention.insert(&record);
        self.changes.push(Change::Add(Box::new(record), outputs));
    }

    /// Removes files while there is a reason to. On a full disk, even if that cannot be recorded.
    fn remove(&mut self) {
        let until = clock::now() + STEP;
        self.busy = false;
        for _ in 0..CHANGES_MAX {
            let Ok(mut space) = Space::of(&self.files.root) else { return };
            if !self.files.archive.may_make_room.load(Ordering::Relaxed) {
                // Only the limits of age, of each user and of the number of tasks apply.
                space = Space { free: u64::MAX, files: None, ..space };
            }
            let now = clock::wall();
            let Some((task, why)) = self.retention.next(now, space) else { break };
            self.discard(task);
            let why = format!("files removed {now}: {why}");
            tracing::info!(%task, why, "removed the files of an ended task");
            self.changes.push(Change::Removed(task, why));
            self.busy = true;
            if clock::now() >= until {
                break;
            }
        }
        while let Some((task, acknowledged)) = self.retention.forget() {
            if let (false, Ok(Some(record))) = (acknowledged, self.files.archive.record(task)) {
                (self.give_up)(task, record.home);
            }
            self.changes.push(Change::Forget(task));
        }
    }

    fn discard(&self, task: TaskId) {
        if let Err(error) = remove(&self.files.folder(task)) {
            tracing::warn!(%task, %error, "cannot remove a task's folder");
        }
    }
}
