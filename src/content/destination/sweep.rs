//! Removes the incomplete files that killed deliveries have left.

use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, Dir, statat, unlinkat};

use super::{Destination, Guard};
use crate::clock;
use crate::fs::stamp::UNFINISHED;

/// An incomplete file of another job that has not grown for so long belongs to a process that was
/// killed.
const ABANDONED_SECS: i64 = 24 * 60 * 60;

impl Destination {
    /// Removes what an earlier delivery of the same job has not completed, before the first file of
    /// this one is written here.
    pub(super) fn sweep(&self, folder: &OwnedFd, path: &[u8]) {
        let Some(Guard { suffix, .. }) = &self.guard else { return };
        // Held until the end, so that nothing new is removed.
        let mut state = self.state.lock();
        if !state.swept.insert(path.to_vec()) {
            return;
        }
        let old = [UNFINISHED, suffix.as_bytes(), b"-"].concat();
        for entry in Dir::read_from(folder).into_iter().flatten().flatten() {
            let name = entry.file_name().to_bytes();
            let is_abandoned = || {
                let found = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW);
                found.is_ok_and(|it| {
                    clock::wall().secs().cast_signed() - it.st_ctime > ABANDONED_SECS
                })
            };
            if name.starts_with(&old) || name.starts_with(b".gpuvine-job-") && is_abandoned() {
                let _ = unlinkat(folder, entry.file_name(), AtFlags::empty());
            }
        }
    }
}
