//! The beginnings of large files, which stay on the disk when their transfer is interrupted.
//!
//! Such a file is named after what it will be, so any later process finds it. It is locked while it
//! is written. It is not flushed: the whole content is compared with its hash in the end.

use std::fs::{File, TryLockError};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, fstat, openat, statat};
use serde::Serialize;

use crate::model::cbor;
use crate::model::files::{Entry, FileHash};

/// A smaller file begins again.
pub(super) const SIZE_MIN: u64 = 1024 * 1024;
/// The time between two tries for a lock.
const LOCK_EVERY: Duration = Duration::from_millis(50);

/// Names the beginning of an entry's content within a `scope`; `None` if it is small. No content
/// has this hash.
pub(super) fn name(entry: &Entry, scope: &impl Serialize) -> Option<FileHash> {
    let (content, _) = entry.kind.content().filter(|(_, size)| *size >= SIZE_MIN)?;
    Some(FileHash(blake3::derive_key("gpuvine begun file", &cbor::encode(&(content, scope)))))
}

/// Creates such a file, unless there is one.
pub(super) fn create(folder: impl AsFd, name: &[u8], mode: Mode) -> Option<File> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(openat(folder, name, flags, mode).ok()?);
    // On a file system without locks, `take` leaves the file alone.
    (!matches!(file.try_lock(), Err(TryLockError::WouldBlock))).then_some(file)
}

/// Opens such a file, unless another transfer has it for longer than `wait`. It must belong to
/// `owner`, or else to this process: others who can write to the folder could otherwise read or
/// redirect what arrives.
pub(super) fn take(
    folder: impl AsFd,
    name: &[u8],
    owner: Option<u32>,
    mut wait: Duration,
) -> Option<File> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(openat(&folder, name, flags, Mode::empty()).ok()?);
    while let Err(error) = file.try_lock() {
        wait =
            wait.checked_sub(LOCK_EVERY).filter(|_| matches!(error, TryLockError::WouldBlock))?;
        #[expect(clippy::disallowed_methods, reason = "`flock` has no time limit")]
        std::thread::sleep(LOCK_EVERY);
    }
    let (opened, named) =
        (fstat(&file).ok()?, statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).ok()?);
    // The other transfer may have completed and renamed it.
    let is_own = opened.st_ino == named.st_ino
        && FileType::from_raw_mode(opened.st_mode) == FileType::RegularFile
        && opened.st_nlink == 1
        && opened.st_uid == owner.unwrap_or_else(|| rustix::process::geteuid().as_raw());
    is_own.then_some(file)
}
