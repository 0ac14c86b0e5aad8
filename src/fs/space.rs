//! Free space on a disk: that with the state folder, or one that files of users arrive on.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::StatVfs;

/// A node takes no new tasks when less than 2% of its disk is free, but needs at most this much.
const RESERVE_MAX: u64 = 512 * MIB;

/// File systems with a fixed number of files are full when fewer than this can be created.
const FILES_MIN: u64 = 256;

/// See [`Space::margin`].
const MARGIN_MAX: u64 = 32 * 1024 * MIB;

const MIB: u64 = 1024 * 1024;

/// The space on a file system that this user can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    /// Free bytes.
    pub(crate) free: u64,
    /// Total bytes.
    pub(crate) size: u64,
    /// Files that can still be created; `None` if the file system has no limit.
    pub(crate) files: Option<u64>,
}

/// Says that so many bytes do not fit on a disk.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no storage space for {} MiB: {space}", bytes.div_ceil(MIB))]
pub(crate) struct NoRoom {
    pub(crate) bytes: u64,
    space: Space,
}

impl NoRoom {
    /// What is behind an error of [`Space::check_room`].
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }

    /// The free bytes with which they would fit.
    pub(crate) fn needed(&self) -> u64 {
        self.bytes.saturating_add(self.space.reserve())
    }

    /// Whether they would fit if the disk were empty.
    pub(crate) fn can_be_made(&self) -> bool {
        Space { free: self.space.size, ..self.space }.has_room_for(self.bytes)
    }
}

impl Space {
    /// Queries the file system of a folder. Blocks until it answers.
    pub(crate) fn of(folder: &Path) -> io::Result<Self> {
        Ok(Self::new(&rustix::fs::statvfs(folder)?))
    }

    /// The same for a folder that is open.
    pub(crate) fn of_open(folder: &OwnedFd) -> io::Result<Self> {
        Ok(Self::new(&rustix::fs::fstatvfs(folder)?))
    }

    fn new(found: &StatVfs) -> Self {
        Self {
            free: found.f_bavail.saturating_mul(found.f_frsize),
            size: found.f_blocks.saturating_mul(found.f_frsize),
            files: (found.f_files > 0).then_some(found.f_favail),
        }
    }

    /// How many bytes a user may get at once. Some space always stays free for other programs, but
    /// small files arrive also if there is little left.
    pub(crate) fn room(self) -> u64 {
        self.free - self.reserve().min(self.free / 2)
    }

    /// The room in which the other jobs can save their work when one fills the disk.
    pub(crate) fn margin(self) -> u64 {
        (self.size / 8).min(MARGIN_MAX)
    }

    /// Whether a node gives up files to have `wanted` free bytes. It always wants half its margin.
    pub(crate) fn is_short_of(self, wanted: u64) -> bool {
        self.is_full(true) || self.free < wanted.max(self.margin() / 2)
    }

    pub(crate) fn reserve(self) -> u64 {
        (self.size / 50).min(RESERVE_MAX)
    }

    /// Whether so many bytes can be written without making the disk too full for new tasks.
    pub(crate) fn has_room_for(self, bytes: u64) -> bool {
        self.free.checked_sub(bytes).is_some_and(|free| !Self { free, ..self }.is_full(false))
    }

    /// The same, with an error for users.
    pub(crate) fn check_room(self, bytes: u64) -> io::Result<()> {
        if self.has_room_for(bytes) {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::StorageFull, NoRoom { bytes, space: self }))
    }

    /// Like [`Self::check_room`], for a number of new files.
    pub(crate) fn check_files(self, count: u64) -> io::Result<()> {
        let Some(left) = self.files.filter(|left| count > left.saturating_sub(FILES_MIN)) else {
            return Ok(());
        };
        let why = format!("cannot create {count} files: the disk has {left} free inodes");
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Whether there is too little space for new tasks. A disk that was full needs twice as much,
    /// so that a node at the limit does not keep switching.
    pub(crate) fn is_full(self, was_full: bool) -> bool {
        let factor = if was_full { 2 } else { 1 };
        self.free < factor * self.reserve()
            || self.files.is_some_and(|files| files < factor * FILES_MIN)
    }
}

impl std::fmt::Display for Space {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.files {
            Some(files) if files < 2 * FILES_MIN => write!(f, "inodes for only {files} more files"),
            _ => write!(f, "{} MiB of {} MiB free", self.free / MIB, self.size / MIB),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_before_nothing_fits_and_needs_some_room_to_recover() {
        let disk = |free| Space { free: free * MIB, size: 1_000 * MIB, files: Some(10_000) };
        assert!(disk(19).is_full(false) && !disk(21).is_full(false));
        assert!(disk(39).is_full(true) && !disk(41).is_full(true));
        // 2% of 100 TiB would be too much to keep free.
        let large = Space { size: 100 * MIB * MIB, ..disk(600) };
        assert!(!large.is_full(false));
        assert_eq!([disk(10).room(), disk(900).room()], [5 * MIB, 880 * MIB]);
        let no_files = Space { files: Some(3), ..disk(900) };
        assert!(no_files.is_full(false));
        assert_eq!(no_files.to_string(), "inodes for only 3 more files");
        assert_eq!(disk(7).to_string(), "7 MiB of 1000 MiB free");
        assert!(!Space { files: None, ..disk(900) }.is_full(false));
    }
}
