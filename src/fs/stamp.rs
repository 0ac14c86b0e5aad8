//! Files that are not complete, and when a file was changed by the clock of its file system, which
//! may be another machine's.

use std::fs::Metadata;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Stat, Timespec, Timestamps, UTIME_OMIT, fchmod, fstat, openat,
    unlinkat,
};

use crate::model::time::WallTime;

/// A second in the unit of modification times.
pub(crate) const SECOND: i64 = 1_000_000_000;

/// How the names of files begin that are not complete. They never travel.
pub(crate) const UNFINISHED: &[u8] = b".gpuvine-";

/// A time by the clock of a file system, in seconds and nanoseconds.
pub(crate) type FileTime = (i64, i64);

/// A file that was changed this recently may change again without getting another time. Most file
/// systems count in ticks of some milliseconds, and some in seconds, or in two.
const RECENT_NANOS: i128 = NANOS / 20;
const RECENT_NANOS_COARSE: i128 = 2 * NANOS;
const NANOS: i128 = SECOND as i128;

/// A file with the same stamp has the same content. Times are nanoseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) size: u64,
    pub(crate) inode: u64,
    pub(crate) modified: i128,
    /// The last change of the inode, a time that no program can set.
    pub(crate) changed: i128,
}

impl From<&Metadata> for Stamp {
    fn from(found: &Metadata) -> Self {
        Self {
            size: found.len(),
            inode: found.ino(),
            modified: i128::from(found.mtime()) * NANOS + i128::from(found.mtime_nsec()),
            changed: i128::from(found.ctime()) * NANOS + i128::from(found.ctime_nsec()),
        }
    }
}

impl From<&Stat> for Stamp {
    fn from(found: &Stat) -> Self {
        Self {
            size: found.st_size.cast_unsigned(),
            inode: found.st_ino,
            modified: i128::from(found.st_mtime) * NANOS + i128::from(found.st_mtime_nsec),
            changed: i128::from(found.st_ctime) * NANOS + i128::from(found.st_ctime_nsec),
        }
    }
}

impl Stamp {
    /// The time of the last change, as lists on the disk store it.
    pub(crate) const fn changed_at(&self) -> FileTime {
        split(self.changed)
    }

    pub(crate) const fn modified_at(&self) -> FileTime {
        split(self.modified)
    }

    /// The part that identifies a version of the file in lists on the disk.
    pub(crate) const fn version(&self) -> (u64, FileTime) {
        (self.inode, self.changed_at())
    }

    /// Whether the next change of the file is certain to give it another stamp.
    pub(crate) fn is_settled(&self, now: WallTime) -> bool {
        let is_coarse = self.changed % NANOS == 0 || self.modified % NANOS == 0;
        // A write sets the time when it begins. This allows for 50 MB in a second.
        let recent =
            if is_coarse { RECENT_NANOS_COARSE } else { RECENT_NANOS + 20 * i128::from(self.size) };
        let settles = self.changed.max(self.modified) + recent.min(RECENT_NANOS_COARSE);
        settles < i128::from(now.0) * 1_000_000
    }
}

/// The times with which a file gets this modification time, in nanoseconds since 1970.
pub(crate) const fn timestamps(modified: i64) -> Timestamps {
    let tv_sec = modified.div_euclid(SECOND);
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec, tv_nsec: modified.rem_euclid(SECOND) },
    }
}

/// The name of a file that is not complete. `whose` names its job.
pub(crate) fn new_name(whose: &str) -> Vec<u8> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let next = NEXT.fetch_add(1, Ordering::Relaxed);
    [UNFINISHED, format!("{whose}-{}-{next}", std::process::id()).as_bytes()].concat()
}

pub(crate) fn is_folder(about: &Stat) -> bool {
    FileType::from_raw_mode(about.st_mode).is_dir()
}

/// The present time of the file system on which a folder is.
pub(crate) fn file_time(folder: &OwnedFd) -> io::Result<FileTime> {
    let name = new_name("time");
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = openat(folder, name.as_slice(), flags, Mode::RUSR)?;
    // Since Linux 6.13, a file whose time was read gets the exact time with its next change.
    let about = fstat(&file).and_then(|_| fchmod(&file, Mode::RUSR).or(Ok(())));
    let about = about.and_then(|()| fstat(&file));
    unlinkat(folder, name.as_slice(), AtFlags::empty())?;
    Ok(Stamp::from(&about?).changed_at())
}

const fn split(nanos: i128) -> FileTime {
    (nanos.div_euclid(NANOS) as i64, nanos.rem_euclid(NANOS) as i64)
}

/// Creates a file that ends with its descriptor, on the file system of a folder.
pub(crate) fn unnamed_file(folder: &OwnedFd) -> io::Result<std::fs::File> {
    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    #[cfg(target_os = "linux")]
    if let Ok(file) = openat(folder, ".", flags | OFlags::TMPFILE, Mode::RUSR) {
        return Ok(file.into());
    }
    let name = new_name("copy");
    let file = openat(folder, &name[..], flags | OFlags::CREATE | OFlags::EXCL, Mode::RUSR)?;
    unlinkat(folder, name, AtFlags::empty())?;
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_settled_only_when_the_clock_of_its_file_system_has_moved_on() {
        let at = |time| Stamp { size: 1, inode: 1, modified: time, changed: time };
        assert!(!at(NANOS + 1).is_settled(WallTime(1_010)));
        assert!(at(NANOS + 1).is_settled(WallTime(2_000)));
        assert!(!at(NANOS).is_settled(WallTime(2_000)));
        assert!(at(NANOS).is_settled(WallTime(4_000)));
    }
}
