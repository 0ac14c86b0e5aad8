//! Moves ended tasks into the archive, and removes the files that `retention.rs` chooses.
//!
//! Works in steps of at most one second, outside the async runtime's threads, so that starting and
//! inspecting tasks is not delayed.

use std::sync::Arc;

use parking_lot::MutexGuard;

use super::retention::Retention;
use super::retention::{Kept, Limits, Removal};
use super::{Change, Files, Notice, Record};
use crate::clock;
use crate::fs::space::Space;
use crate::model::backoff::Backoff;
use crate::model::compat::sentences::Sentence;
use crate::model::replica::TaskHome;
use crate::model::stream::Offsets;
use crate::model::task::TaskId;
use crate::model::time::{Duration, Instant};
use crate::runtime::storage::beside_project;
use crate::runtime::storage::keeping::{Keeping, Left};
use crate::runtime::storage::output::{are_intact, order};
use crate::runtime::storage::removal::Cause;
use crate::runtime::storage::task_files::TaskFiles;
use crate::runtime::storage::task_folders::{
    SHORT_PATHS, bytes, pack, remove, remove_dead_links, tasks,
};
use crate::spawn;

/// Notices per commit.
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
    limits: Limits,
    /// The free bytes that somebody has asked for, until nothing more can be done for that.
    wanted: Option<u64>,
    release: Release,
    give_up: GiveUp,

    /// Changes that are not on the disk yet.
    changes: Vec<Change>,
    /// Whether there is more to remove than one step allows.
    busy: bool,
    /// Whether the last write failed. Used to log a series of failures only once.
    failing: bool,
}

impl TaskFiles {
    /// The archived tasks of which something is left, if they pass a test.
    pub(crate) fn kept(&self, is_meant: impl Fn(TaskId, &Kept) -> bool) -> Vec<(TaskId, Kept)> {
        let retention = self.archive.retention.lock();
        let meant = retention.kept.iter().filter(|(task, kept)| is_meant(**task, kept));
        meant.map(|(task, kept)| (*task, kept.clone())).collect()
    }

    /// The user of archived tasks has got something. [`Self::kept`] shows that at once.
    pub(crate) async fn deliver(&self, tasks: Vec<TaskId>, what: Left) {
        for task in &tasks {
            self.archive.retention.lock().show_delivery(*task, what, clock::wall());
        }
        self.notify(Notice::Delivered(tasks, what)).await;
    }

    /// Waits until [`Self::kept`] knows the tasks of earlier starts.
    pub(crate) async fn archive_loaded(&self) {
        let _ = self.archive.is_loaded.subscribe().wait_for(|is_loaded| *is_loaded).await;
    }

    /// Whose an archived task is. Empty if its record cannot be read. Blocks.
    pub(crate) fn keeping(&self, task: TaskId) -> Keeping {
        self.archive.record(task).ok().flatten().map(|record| record.keeping).unwrap_or_default()
    }

    /// Archives ended tasks and removes the oldest files until the daemon stops.
    pub(crate) async fn archive(&self, limits: Limits, release: Release, give_up: GiveUp) {
        let Some(inbox) = self.archive.inbox.lock().take() else { return };
        let cleaner = Cleaner {
            files: self.clone(),
            limits,
            wanted: None,
            release,
            give_up,

            changes: Vec::new(),
            busy: true,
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
                self.wanted.get_or_insert(0);
                tokio::time::sleep(LOOK_EVERY).await;
            } else if let Ok(first) = tokio::time::timeout(rest, notices.recv()).await {
                let Some(first) = first else { return };
                let is_urgent = match &first {
                    Notice::Ended(record) => record.keeping.owed.has_filled_disk,
                    notice => matches!(notice, Notice::MakeRoom(_) | Notice::Remove(..)),
                };
                batch.push(first);
                if !is_urgent {
                    tokio::time::sleep(COLLECT.wait(steps)).await;
                }
                steps = steps.saturating_add(1);
                while batch.len() < CHANGES_MAX
                    && let Ok(next) = notices.try_recv()
                {
                    batch.push(next);
                }
            }
            let stepped = spawn::blocking(move || {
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
        if !*self.files.archive.is_loaded.borrow() {
            self.load();
        }
        let mut answers = Vec::new();
        for notice in notices {
            match notice {
                Notice::Ended(record) => self.take_in(*record),
                Notice::Acknowledged(task) => {
                    self.retention().acknowledged(task);
                    self.changes.push(Change::Acknowledged(task));
                }
                Notice::Delivered(tasks, what) => {
                    for task in tasks {
                        let owed = self.retention().deliver(task, what, clock::wall());
                        self.changes.extend(owed.map(|owed| Change::Owes(task, owed)));
                    }
                }
                Notice::Remove(removals, done) => {
                    let before = self.bytes_kept();
                    for removal in &removals {
                        self.carry_out(removal);
                    }
                    answers.push((done, before.saturating_sub(self.bytes_kept())));
                }
                Notice::MakeRoom(bytes) => self.wanted = self.wanted.max(Some(bytes)),
            }
        }
        self.remove();
        self.commit();
        for (done, freed) in answers {
            let _ = done.send(freed);
        }
    }

    fn bytes_kept(&self) -> u64 {
        self.retention().kept.values().map(|kept| kept.bytes).sum()
    }

    fn retention(&self) -> MutexGuard<'_, Retention> {
        self.files.archive.retention.lock()
    }

    fn commit(&mut self) {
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
        let retention = &self.files.archive.retention;
        if let Err(error) = self.files.archive.for_each(|record| retention.lock().insert(record)) {
            self.on_failure(&error);
            return;
        }
        self.files.archive.is_loaded.send_replace(true);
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
        let rescued = beside_project::rescue(&folder);
        if let Err(error) = self.files.remove_copies(task) {
            tracing::warn!(%task, %error, "cannot remove the copies of a job's files");
        }
        // Damaged output stays in the folder: the archive would give it a valid checksum.
        let packed = rescued.ok().and_then(|()| pack(&folder, record.totals));
        let outputs = packed.filter(|outputs| are_intact(&folder, outputs));
        let round_ends = order::round_ends(&folder, Offsets::default()).unwrap_or_default();
        let outputs = outputs.filter(|_| round_ends.len() < order::ROUNDS_AT_ONCE);
        let round_ends = if outputs.is_some() { round_ends } else { Vec::new() };
        let files = match outputs {
            Some(_) => Files::Packed,
            None => Files::Folder { bytes: bytes(&folder) },
        };
        let mut record = Record { files, round_ends, ..record };
        record.keeping.has_only_output = !self.files.has_written(task);
        if record.keeping.owed.has_filled_disk {
            self.wanted.get_or_insert(0);
        }
        self.retention().insert(&record);
        self.changes.push(Change::Add(Box::new(record), outputs));
    }

    /// Removes files while there is a reason to. On a full disk, even if that cannot be recorded.
    fn remove(&mut self) {
        let (until, now) = (clock::now() + STEP, clock::wall());
        self.busy = false;
        let Ok(space) = Space::of(&self.files.root) else { return };
        let needs = Arc::clone(&self.files.needs);
        let due = self.retention().due(&self.limits, &needs, now, space.size);
        self.remove_while(&due, until, |_| true);
        if let Some(wanted) = self.wanted {
            let spare = self.retention().for_room(&needs, now);
            self.remove_while(&spare, until, |space| space.is_short_of(wanted));
            let unnamed = self.retention().giving_way(Cause::SpaceLimit, &needs, now);
            let free_bytes = self.limits.free_bytes;
            self.remove_while(&unnamed, until, |space| space.free < free_bytes);
            self.wanted.take_if(|_| !self.busy);
        }
        let forgotten: Vec<_> = std::iter::from_fn(|| self.retention().forget()).collect();
        for (task, acknowledged) in forgotten {
            if let (false, Ok(Some(record))) = (acknowledged, self.files.archive.record(task)) {
                (self.give_up)(task, record.home);
            }
            self.changes.push(Change::Forget(task));
        }
    }

    fn remove_while(&mut self, all: &[Removal], until: Instant, is_needed: impl Fn(Space) -> bool) {
        for removal in all {
            if !Space::of(&self.files.root).is_ok_and(&is_needed) {
                return;
            }
            self.busy = true;
            if clock::now() >= until {
                return;
            }
            self.carry_out(removal);
        }
    }

    fn carry_out(&mut self, Removal { task, permit, with_output, why }: &Removal) {
        let (task, folder) = (*task, self.files.folder(*task));
        let has_it = |kept: &Kept| kept.has_files || *with_output;
        if !self.retention().kept.get(&task).is_some_and(has_it) {
            return;
        }
        let why = Sentence::FilesRemoved.with(format_args!("{}: {why}", clock::wall()));
        tracing::info!(%task, why, with_output, "removed the files of an ended task");
        if let Err(error) = permit.remove(&self.files.root) {
            tracing::warn!(%task, %error, "cannot remove a task's files");
        }
        if *with_output {
            self.retention().removed(task);
            self.changes.push(Change::Removed(task, why));
        } else {
            let left = bytes(&folder);
            self.retention().emptied(task, left);
            self.changes.push(Change::Emptied(task, why, left));
        }
    }

    /// Removes the folder of a task whose record says that it has none.
    fn discard(&self, task: TaskId) {
        if let Err(error) = remove(&self.files.folder(task)) {
            tracing::warn!(%task, %error, "cannot remove a task's directory");
        }
    }
}
