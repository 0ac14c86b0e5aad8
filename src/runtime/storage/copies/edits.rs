//! Keeps the list of a running task's copies true while its user's edits arrive.
//!
//! A file that an edit has written counts as given to the task, so it is no result. The list and
//! the files change together under an exclusive [`lock`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use rustix::fs::{Mode, OFlags, Stat};
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use super::{ChangeRecord, Copies, GIT, Given, modified};
use crate::best_effort;
use crate::fs::stamp::{FileTime, Stamp};
use crate::model::cbor;
use crate::model::edits::Version;
use crate::model::files::{ancestors, is_in_or_at, split};
use crate::model::time::WallTime;
use crate::runtime::storage::spare_copies::Copied;
use crate::runtime::storage::task_folders::START;
use crate::runtime::storage::task_state::open_new;

/// The part of [`Copies`] that is about edits.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Edits {
    /// The path of the project on the user's machine. `None` if version 0.2 has started the task.
    pub(crate) root: Option<ByteBuf>,
    /// The places of the job's data.
    pub(crate) data: Vec<ByteBuf>,
    /// The fingerprints of the results that the task has got from earlier attempts.
    pub(crate) carried: ByteBuf,
    /// See [`ProjectState`](crate::model::edits::ProjectState) for this field and the next.
    pub(crate) tag: u64,
    pub(crate) edited: Option<(WallTime, WallTime)>,
    /// The edits that are being applied. They are stored first, so that after a crash their files
    /// are not taken for changes of the job.
    pub(crate) pending: BTreeMap<ByteBuf, Option<Version>>,
    /// The user's versions of the files that the job has changed, too.
    pub(crate) conflicts: BTreeMap<ByteBuf, Version>,
    /// The common versions that differ from what the task was given.
    common: BTreeMap<ByteBuf, Option<Version>>,
    /// When each edited file was written, by the clock of the file system.
    pub(super) written: BTreeMap<ByteBuf, FileTime>,
}

/// What edits have put at some paths. `None` where they have deleted something.
pub(crate) type Placed = BTreeMap<ByteBuf, Option<(Version, Stat)>>;

/// Opens the file that is locked for the task with this folder. NFS needs the right to write.
fn lock(folder: &Path) -> io::Result<File> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(folder.join(START), flags, Mode::empty())?.into())
}

impl Copies {
    /// While the file is open, the daemon neither edits a task's project nor removes its unchanged
    /// copies. `None` if the task has no project. Blocks.
    pub(crate) fn pause_changes(folder: &Path) -> Option<File> {
        lock(folder).ok().filter(|file| file.lock_shared().is_ok())
    }

    /// While the file is open, [`Self::pause_changes`] waits. Blocks.
    pub(super) fn pause_readers(folder: &Path) -> Option<File> {
        lock(folder).ok().filter(|file| file.lock().is_ok())
    }

    /// The list of a running task, which only the caller may use while the file is open. Blocks.
    pub(crate) fn load_for_edits(folder: &Path) -> io::Result<(Self, File)> {
        let file = lock(folder)?;
        file.lock()?;
        let copies = ChangeRecord::Copies.load(folder)?;
        Ok((copies.ok_or_else(|| io::Error::other("the job has ended"))?, file))
    }

    /// Replaces the stored list. It is flushed, because results cannot be read without it.
    pub(crate) fn save_edits(&mut self, folder: &Path) -> io::Result<()> {
        self.edits.tag = rand::random();
        let list = ChangeRecord::Copies.path(folder);
        let new = list.with_extension("edited");
        // A crash may have left one.
        best_effort::remove_file(&new);
        let mut file = open_new(&new)?;
        file.write_all(&cbor::encode(&*self))?;
        file.sync_data()?;
        fs::rename(new, list)
    }

    /// The places that take no edits.
    pub(crate) fn places(&self) -> impl Iterator<Item = &ByteBuf> {
        self.edits.data.iter().chain(&self.shared).chain(&self.environment)
    }

    pub(crate) fn takes_edit(&self, path: &[u8]) -> bool {
        !self.is_aside(path)
            && !self.edits.data.iter().any(|place| is_in_or_at(path, place))
            && !path.split(|byte| *byte == b'/').any(|name| name == GIT)
    }

    /// How many paths the list has, at most.
    pub(crate) fn count(&self) -> usize {
        self.entries.len() + self.edits.common.len() + self.edits.conflicts.len()
    }

    fn copied(&self, index: usize) -> Option<Copied> {
        *self.spare.as_ref()?.copied.get(index)?
    }

    /// What the task was given at a path, at its start or by an edit.
    pub(crate) fn given_version(&self, path: &[u8]) -> Option<Version> {
        let index = self.index(path)?;
        match (self.given.get(index)?, self.copied(index)) {
            (Given::Folder, _) => Some(Version::Folder),
            (_, Some((content, mode))) => Some(Version::File(content, mode)),
            (_, None) => self.replaced_before.get(Bytes::new(path)).copied().map(Version::Link),
        }
    }

    /// Whether an edit has written a file into a folder that the task was not given.
    pub(super) fn is_edit_in_new_folder(&self, path: &ByteBuf) -> bool {
        let (folder, _) = split(path);
        self.edits.written.contains_key(path)
            && !folder.is_empty()
            && self.given_version(folder) != Some(Version::Folder)
    }

    pub(crate) fn common_version(&self, path: &[u8]) -> Option<Version> {
        let differing = self.edits.common.get(Bytes::new(path)).copied();
        differing.unwrap_or_else(|| self.given_version(path))
    }

    /// The common versions of all paths that take edits.
    pub(crate) fn common_versions(&self) -> Vec<(ByteBuf, Version)> {
        let given = self.entries.iter().map(|(path, _)| path);
        let paths: BTreeSet<&ByteBuf> = given.chain(self.edits.common.keys()).collect();
        let editable = paths.into_iter().filter(|path| self.takes_edit(path));
        editable.filter_map(|path| Some((path.clone(), self.common_version(path)?))).collect()
    }

    /// Records what the user's machine has at a path. A result of the task stays a result.
    pub(crate) fn set_common(&mut self, path: &ByteBuf, version: Option<Version>) {
        self.edits.conflicts.remove(path);
        match version == self.given_version(path) {
            true => self.edits.common.remove(path),
            false => self.edits.common.insert(path.clone(), version),
        };
    }

    /// Makes the files of edits a part of what the task was given.
    pub(crate) fn add_edits(&mut self, placed: &Placed) {
        let mut all: BTreeMap<ByteBuf, (u64, Given, Option<Copied>)> = BTreeMap::new();
        for (index, ((path, inode), given)) in self.entries.iter().zip(&self.given).enumerate() {
            all.insert(path.clone(), (*inode, *given, self.copied(index)));
        }
        for (path, placed) in placed {
            all.remove(path);
            self.replaced_before.remove(path);
            self.edits.common.remove(path);
            self.edits.conflicts.remove(path);
            self.edits.written.remove(path);
            // The next task must not take one of these folders for the one that was copied.
            for folder in ancestors(path) {
                if let Some((_, Given::Folder, copied)) = all.get_mut(Bytes::new(folder)) {
                    *copied = None;
                }
            }
            let Some((version, found)) = placed else { continue };
            let copy = Given::Copy(modified(found));
            let (given, copied) = match *version {
                Version::Folder => (Given::Folder, None),
                Version::File(content, mode) => (copy, Some((content, mode))),
                Version::Link(target) => {
                    self.replaced_before.insert(path.clone(), target);
                    (copy, None)
                }
            };
            all.insert(path.clone(), (found.st_ino, given, copied));
            self.edits.written.insert(path.clone(), Stamp::from(found).changed_at());
        }
        self.removed_before.retain(|path| !placed.contains_key(path));
        self.given = all.values().map(|(_, given, _)| *given).collect();
        if let Some(spare) = &mut self.spare {
            spare.copied = all.values().map(|(_, _, copied)| *copied).collect();
        }
        self.entries = all.into_iter().map(|(path, (inode, ..))| (path, inode)).collect();
    }
}
