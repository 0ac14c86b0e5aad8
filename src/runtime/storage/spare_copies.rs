//! Copies of job files that an ended task has not changed, for the next task of the same user.
//!
//! To copy a large project again for each task would take longer than everything else. Each task
//! takes the set of copies that was left last, and leaves one. So there are as many sets as tasks
//! have run at the same time. No task can see them. Where a task has changed nothing in a folder,
//! the folder is kept as a whole.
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

use super::task_folders::remove;
use super::task_state::make_dir;
use crate::best_effort;
use crate::clock;
use crate::model::files::FileHash;
use crate::model::order::Order as _;
use crate::model::time::Duration;

/// Most sets of one user.
const SETS_MAX: usize = 8;

/// A set that no task has taken for so long is removed when another one is added.
const UNTAKEN_MAX: Duration = Duration::from_mins(1);

/// The extension of a set from which a task has taken what it could use.
const REST: &str = "rest";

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

/// The name of a copy in a set.
fn file_name((content, mode): Copied) -> String {
    format!("{content}.{mode:o}")
}

/// The sets in a folder, the latest first. The name of each is the time at which it was left.
fn sets(folder: &Path) -> Vec<(u64, PathBuf)> {
    let found = fs::read_dir(folder).into_iter().flatten().flatten();
    let set = |it: fs::DirEntry| Some((it.file_name().to_str()?.parse().ok()?, it.path()));
    let mut sets: Vec<_> = found.filter_map(set).collect();
    sets.order_by(|one, other| other.cmp(one));
    sets
}

/// A set of copies that only one new task takes from.
#[derive(Debug)]
pub(crate) struct SpareSet(PathBuf);

impl SpareSet {
    /// The latest set in a folder, if there is one.
    pub(crate) fn claim(folder: &Path) -> Option<Self> {
        let own = folder.join(format!("{:x}.taken", rand::random::<u64>()));
        sets(folder).iter().any(|(_, set)| fs::rename(set, &own).is_ok()).then(|| Self(own))
    }

    /// Moves a copy to a new place. Returns whether there was one.
    pub(crate) fn take(&self, copied: Copied, to: &Path) -> bool {
        fs::rename(self.0.join(file_name(copied)), to).is_ok()
    }
}

impl Drop for SpareSet {
    /// The rest may be a whole other project. It is removed when a task has ended, so that this one
    /// does not wait.
    fn drop(&mut self) {
        best_effort::rename(&self.0, self.0.with_extension(REST));
    }
}

/// The copies of an ended task, while they are collected.
pub(crate) struct Collecting<'a> {
    spare: &'a Spare,
    folder: PathBuf,
    task: String,
    new: OwnedFd,
}

impl<'a> Collecting<'a> {
    /// Begins with the copies of the task that has this name.
    pub(crate) fn begin(spare: &'a Spare, task: &str) -> io::Result<Self> {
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
    pub(crate) fn takes_folder(&self, index: usize) -> bool {
        self.copied(index).is_some_and(|(_, mode)| mode == FOLDER)
    }

    /// Keeps an unchanged copy: the entry with this index. Returns false if it cannot be used
    /// again.
    pub(crate) fn keep(&self, index: usize, parent: &OwnedFd, name: &[u8]) -> bool {
        self.copied(index)
            .is_some_and(|copied| renameat(parent, name, &self.new, file_name(copied)).is_ok())
    }

    /// Offers the set to the next task, and removes those that are not needed.
    pub(crate) fn finish(self) -> io::Result<()> {
        let now = clock::now().as_nanos();
        fs::rename(self.folder.join(self.task), self.folder.join(now.to_string()))?;
        for (place, (left, set)) in sets(&self.folder).into_iter().enumerate() {
            if place >= SETS_MAX || Duration::from_nanos(now.saturating_sub(left)) > UNTAKEN_MAX {
                // Fails if a task has just claimed it.
                best_effort::rename(&set, set.with_extension(REST));
            }
        }
        let found = fs::read_dir(&self.folder)?.flatten().map(|entry| entry.path());
        found.filter(|it| it.extension() == Some(REST.as_ref())).try_for_each(|it| remove(&it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_run_together_each_find_a_set() {
        let user = tempfile::tempdir().unwrap();
        let (folder, copied) = (spare_folder(user.path()), (FileHash([1; 32]), 0o644));
        let name = folder.as_os_str().as_bytes().to_vec();
        let spare = Spare { folder: name.into(), copied: vec![Some(copied)] };
        let project = tempfile::tempdir().unwrap();
        let (file, open) = (project.path().join("a"), File::open(&project).unwrap().into());
        let leave = |number: usize| {
            fs::write(&file, number.to_string()).unwrap();
            let collecting = Collecting::begin(&spare, &format!("job.{number}")).unwrap();
            assert!(collecting.keep(0, &open, b"a"));
            collecting.finish().unwrap();
        };
        (0..10).for_each(leave);
        let take = || {
            assert!(SpareSet::claim(&folder)?.take(copied, &file));
            fs::read_to_string(&file).ok()
        };
        assert_eq!(std::iter::from_fn(take).collect::<String>(), "98765432");
        leave(0);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    }
}
