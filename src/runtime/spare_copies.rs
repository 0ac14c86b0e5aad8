//! Copies of job files that an ended task has not changed, for the next task of the same user.
//!
//! To copy a large project again for each task would take longer than everything else. Only the
//! copies of the user's task that has ended last are kept. No task can see them. Where a task has
//! changed nothing in a folder, the folder is kept as a whole.
//!
//! They are never flushed to the disk, nor compared with their hashes again. So only the daemon
//! that has made them uses them.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::renameat;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::folder::make_dir;
use super::folders::remove;
use crate::clock;
use crate::model::files::FileHash;

/// The copies that the next task can take, in the folder of their user.
const LATEST: &str = "latest";

/// What a copy is: its content, and its permissions, or [`FOLDER`].
pub(crate) type Copied = (FileHash, u32);

/// Set for a folder. Its content is the hash of all that is in it.
pub(crate) const FOLDER: u32 = 0o40000;

/// What is kept of a task's copies when it has ended.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Spare {
    /// Where they are kept, see [`spare_folder`].
    pub(crate) folder: ByteBuf,
    /// What each entry of the list of copies is; `None` for links and empty folders.
    pub(crate) copied: Vec<Option<Copied>>,
}

/// The folder for the copies of this daemon, in one that their user has for them.
pub(crate) fn spare_folder(user: &Path) -> PathBuf {
    user.join(format!("{}-{}", clock::boot(), std::process::id()))
}

/// The name of a copy in [`LATEST`].
fn file_name((content, mode): Copied) -> String {
    format!("{content}.{mode:o}")
}

/// Moves a copy to a new place. Returns whether there was one.
pub(crate) fn take(folder: &Path, copied: Copied, to: &Path) -> bool {
    fs::rename(folder.join(LATEST).join(file_name(copied)), to).is_ok()
}

/// The copies of an ended task, while they are collected.
pub(super) struct Collecting<'a> {
    spare: &'a Spare,
    folder: PathBuf,
    task: String,
    new: OwnedFd,
}

impl<'a> Collecting<'a> {
    /// Begins with the copies of the task that has this name.
    pub(super) fn begin(spare: &'a Spare, task: &str) -> io::Result<Self> {
        let folder = PathBuf::from(OsStr::from_bytes(&spare.folder));
        let user = folder.parent().filter(|user| spare_folder(user) == folder);
        let user = user.ok_or_else(|| io::Error::other("they are of an earlier daemon"))?;
        for earlier in fs::read_dir(user)?.flatten().filter(|it| it.path() != folder) {
            remove(&earlier.path())?;
        }
        let new = folder.join(task);
        for needed in [&folder, &new] {
            match make_dir(needed) {
                // The daemon was killed before it had finished.
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Ok(Self { spare, folder, task: task.to_owned(), new: File::open(&new)?.into() })
    }

    fn copied(&self, index: usize) -> Option<Copied> {
        self.spare.copied.get(index).copied().flatten()
    }

    /// Whether the folder with this index can be kept as a whole.
    pub(super) fn takes_folder(&self, index: usize) -> bool {
        self.copied(index).is_some_and(|(_, mode)| mode == FOLDER)
    }

    /// Keeps an unchanged copy: the entry with this index. Returns false if it cannot be used
    /// again.
    pub(super) fn keep(&self, index: usize, parent: &OwnedFd, name: &[u8]) -> bool {
        self.copied(index)
            .is_some_and(|copied| renameat(parent, name, &self.new, file_name(copied)).is_ok())
    }

    /// Replaces the copies of the task before.
    pub(super) fn finish(self) -> io::Result<()> {
        let latest = self.folder.join(LATEST);
        let old = self.folder.join(format!("{}.old", self.task));
        match fs::rename(&latest, &old) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::rename(self.folder.join(self.task), latest)?;
        remove(&old)
    }
}
