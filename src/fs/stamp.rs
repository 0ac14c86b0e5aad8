//! Files that are not complete, and when a file was changed by the clock of its file system, which
//! may be another machine's.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Stat, Timespec, Timestamps, UTIME_OMIT, fchmod, fstat, openat,
    unlinkat,
};

/// A second in the unit of modification times.
pub(crate) const SECOND: i64 = 1_000_000_000;

/// How the names of files begin that are not complete. They never travel.
pub(crate) const UNFINISHED: &[u8] = b".gpuvine-";

/// A time by the clock of a file system, in seconds and nanoseconds.
pub(crate) type FileTime = (i64, i64);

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

/// Whether this is a device, a pipe or a socket.
pub(crate) fn is_special(about: &Stat) -> bool {
    let kind = FileType::from_raw_mode(about.st_mode);
    !matches!(kind, FileType::RegularFile | FileType::Directory | FileType::Symlink)
}

/// Identifies a version of a file: its inode, and when that was changed.
pub(crate) fn changed(about: &Stat) -> (u64, FileTime) {
    (about.st_ino, (about.st_ctime, about.st_ctime_nsec as i64))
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
    Ok(changed(&about?).1)
}
