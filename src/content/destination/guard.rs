//! Decides which files of a user the results of a job may replace.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{AtFlags, Stat, statat};
use serde_bytes::ByteBuf;

use super::Destination;
use crate::fs::stamp::{FileTime, Stamp, is_special};
use crate::model::files::{Entry, is_in_or_at, join, split};

/// Which files are protected, and what is added to the names of those that arrive for them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guard {
    /// Files that were changed at this time or later are not replaced.
    pub(crate) since: FileTime,
    /// Neither are these files and folders, which the job has not got.
    pub(crate) unsent: Arc<[ByteBuf]>,
    pub(crate) suffix: String,
    /// The attempt of the job from which the files come.
    pub(crate) attempt: u64,
    /// Whether a later transfer follows. Only that one reads files again that have arrived before.
    pub(crate) is_early: bool,
    /// Whether the job has ended without success.
    pub(crate) has_failed: bool,
}

/// Why a file here was not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kept {
    /// It was changed after the job was submitted, or is no file.
    Changed,
    /// The job has not got it.
    Unsent,
    /// The job seems to have ended while it was writing the new version.
    Longer,
}

impl Destination {
    /// Why the job may not change what has this path here, if so.
    pub(super) fn protection(&self, here: &[u8], found: &Stat) -> Option<Kept> {
        let guard = self.guard.as_ref()?;
        if self
            .state
            .lock()
            .own
            .get(here)
            .is_some_and(|own| own.stamp == Stamp::from(found).version())
        {
            None
        } else if guard.unsent.iter().any(|unsent| is_in_or_at(here, unsent)) {
            Some(Kept::Unsent)
        } else {
            (is_special(found) || Stamp::from(found).changed_at() >= guard.since)
                .then_some(Kept::Changed)
        }
    }

    /// Why an entry may not replace what has this path here, if so.
    pub(super) fn keeps(&self, here: &[u8], found: &Stat, entry: &Entry) -> Option<Kept> {
        let size = found.st_size.cast_unsigned();
        let is_cut = self.interrupted.is_some_and(|it| it.has_cut(entry, size));
        self.protection(here, found).or_else(|| is_cut.then_some(Kept::Longer))
    }

    /// Whether an entry of a running job looks cut. Only the end of the job tells whether it is.
    pub(super) fn waits_for_end(&self, folder: &OwnedFd, path: &[u8], entry: &Entry) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.is_early)
            && statat(folder, split(path).1, AtFlags::SYMLINK_NOFOLLOW)
                .is_ok_and(|found| self.keeps(path, &found, entry) == Some(Kept::Longer))
    }

    /// The name that an entry with this path here gets: another one if the file there is protected.
    /// `None` if it is here under such a name.
    pub(super) fn free_name(
        &self,
        folder: &OwnedFd,
        path: &[u8],
        entry: &Entry,
    ) -> Option<Vec<u8>> {
        let (above, name) = split(path);
        let Some(Guard { suffix, .. }) = &self.guard else { return Some(name.to_vec()) };
        let mut free = name.to_vec();
        for number in 1.. {
            let Ok(found) = statat(folder, free.as_slice(), AtFlags::SYMLINK_NOFOLLOW) else {
                break;
            };
            let Some(why) = self.keeps(&join(above, &free), &found, entry) else { break };
            if self.has(folder, &free, &entry.kind) {
                return None;
            }
            free = [name, b".", suffix.as_bytes()].concat();
            match number {
                1 => _ = self.state.lock().kept.insert(path.to_vec(), why),
                // The user may edit that one, too.
                _ => free.extend(format!("-{number}").bytes()),
            }
        }
        Some(free)
    }
}
