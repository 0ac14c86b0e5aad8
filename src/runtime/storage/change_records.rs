//! The files in which a node keeps the account of a task's changes. They are in the folder of the
//! task, and later versions must read them. All methods block.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::task_state::{load_if_there, open_append, open_read, save};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeRecord {
    /// The files that the task was given, at its start or by edits.
    Copies,
    /// That list while unchanged copies are removed. A copy that is missing then was not
    /// necessarily deleted by the task.
    CollectedCopies,
    /// The paths that an ended task was given and has deleted.
    Removed,
    /// The contents that an ended task was given at the paths that it has changed.
    Replaced,
    /// The new paths that were sent while the task ran.
    Served,
    /// The fingerprints of the results that were sent, so that they do not return as edits.
    Returned,
    /// The paths that successful commands have deleted. Several tasks may append to it.
    ConfirmedDeletions,
    /// The paths that failed commands have deleted, as long as they are missing. The next job in a
    /// shared path would otherwise take them for its own deletions.
    UnconfirmedDeletions,
    /// The hashes of the files that an ended task has written.
    Checksums,
    /// The first paths that stayed on a temporary node when the task moved to its home, and why.
    LeftOut,
}

impl ChangeRecord {
    pub(crate) fn path(self, task: &Path) -> PathBuf {
        task.join(match self {
            Self::Copies => "copies",
            Self::CollectedCopies => "copies.collecting",
            Self::Removed => "removed",
            Self::Replaced => "replaced",
            Self::Served => "served",
            Self::Returned => "returned",
            Self::ConfirmedDeletions => "confirmed-deletions",
            Self::UnconfirmedDeletions => "unconfirmed-deletions",
            Self::Checksums => "checksums",
            Self::LeftOut => "left-out",
        })
    }

    pub(crate) fn load<V: DeserializeOwned>(self, task: &Path) -> io::Result<Option<V>> {
        load_if_there(&self.path(task))
    }

    /// A record that is not flushed may be empty after a loss of power.
    pub(crate) fn load_or_default<V: DeserializeOwned + Default>(self, task: &Path) -> V {
        self.load(task).ok().flatten().unwrap_or_default()
    }

    pub(crate) fn save(self, task: &Path, value: &impl Serialize) -> io::Result<()> {
        save(&self.path(task), value)
    }

    /// Saves a record that takes the place of a flushed one.
    pub(crate) fn save_flushed(self, task: &Path, value: &impl Serialize) -> io::Result<()> {
        self.save(task, value)?;
        open_read(&self.path(task))?.sync_data()
    }

    /// The first bytes of a record that grows, as far as they can be read.
    pub(crate) fn read(self, task: &Path, bytes_max: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Ok(file) = open_read(&self.path(task))
            && let Err(error) = file.take(bytes_max).read_to_end(&mut bytes)
        {
            tracing::debug!(%error, ?task, record = ?self, "cannot read a record of a task");
        }
        bytes
    }

    pub(crate) fn open_append(self, task: &Path) -> io::Result<File> {
        open_append(&self.path(task))
    }
}
