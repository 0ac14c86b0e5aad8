//! Lets the copy of a task share the disk space of a stored content, as XFS and btrfs can.

use std::fs::File;

use super::store::Folders;
use crate::fs::writeback;

/// A clone waits until its source is on the disk. So a small project clones only large files, and
/// a large project all that have more than a few blocks.
const LARGE_PROJECT: u64 = 64 * 1024 * 1024;
const LARGE_FILE: u64 = 1024 * 1024;
const SMALL_FILE: u64 = 16 * 1024;

impl Folders {
    /// Finds out whether the file system of the store can clone. On a full disk it cannot.
    pub(super) fn try_cloning(&self) -> bool {
        let empty = || {
            let (_, path) = self.create_new().ok()?;
            let file = File::options().read(true).write(true).open(&path);
            std::fs::remove_file(path).and(file).ok()
        };
        empty().zip(empty()).is_some_and(|(from, to)| clone(&from, &to))
    }

    /// The size from which the files of a project with so many bytes are cloned.
    pub(super) const fn clone_min(&self, project: u64) -> u64 {
        if self.can_clone && project >= LARGE_PROJECT { SMALL_FILE } else { LARGE_FILE }
    }

    /// Lets the disk write a content that has just arrived, so that its clone need not wait.
    pub(super) fn prepare_clone(&self, content: &File, size: u64) {
        if self.can_clone && size >= SMALL_FILE {
            writeback::begin(content);
        }
    }
}

/// Returns whether the file system has cloned the file.
#[cfg(target_os = "linux")]
pub(super) fn clone(from: &File, to: &File) -> bool {
    rustix::fs::ioctl_ficlone(to, from).is_ok()
}

#[cfg(not(target_os = "linux"))]
pub(super) fn clone(_: &File, _: &File) -> bool {
    false
}
