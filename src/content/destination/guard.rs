//! Decides which files of a user the results of a job may replace.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Stat, readlinkat, statat};
use serde::de::IgnoredAny;
use serde_bytes::{ByteBuf, Bytes};

use super::Destination;
use crate::content::hash;
use crate::content::sqlite::is_database;
use crate::fs::below::open_file_below;
use crate::fs::stamp::{FileTime, Stamp, is_special};
use crate::model::cbor;
use crate::model::files::{Entry, is_in_or_at, join, split};
use crate::runtime::Replaced;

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
    /// Databases that had a log at the submission, with the hashes that a checkpoint gives them.
    pub(crate) checkpointed: Replaced,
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
        self.protection_by_time(here, found).filter(|_| !self.is_known(here, found))
    }

    /// Whether a file that was sent to the job, or has come from it, was changed here since.
    pub(crate) fn has_changed(&self, here: &[u8]) -> bool {
        let (above, name) = split(here);
        let folder = self.folder(above, false).ok();
        let found = folder.and_then(|it| statat(it, name, AtFlags::SYMLINK_NOFOLLOW).ok());
        found.is_some_and(|found| self.protection(here, &found).is_some())
    }

    /// Reads the lists that follow a manifest.
    pub(super) fn note_replaced(&self, mut bytes: &[u8]) {
        if self.guard.is_some() && cbor::next::<IgnoredAny>(&mut bytes).is_ok() {
            let mut state = self.state.lock();
            state.replaced = cbor::next(&mut bytes).ok();
            state.confirmed_deletions = cbor::decode(bytes).unwrap_or_default();
        }
    }

    /// Whether the job has worked on what a file contains, as when the job before has written it.
    fn is_known(&self, here: &[u8], found: &Stat) -> bool {
        let state = self.state.lock();
        let given = state.replaced.as_ref().and_then(|it| it.get(Bytes::new(here))).copied();
        let own = state.own.get(here).and_then(|own| Some(own.kind.content()?.0));
        let hashed = state.hashed.get(here).filter(|it| it.0 == Stamp::from(found)).map(|it| it.1);
        drop(state);
        if FileType::from_raw_mode(found.st_mode).is_symlink() {
            let (above, name) = split(here);
            let target =
                self.folder(above, false).ok().and_then(|it| readlinkat(it, name, Vec::new()).ok());
            return target.is_some_and(|it| given == Some(hash(it.as_bytes())));
        }
        let checkpointed = self.guard.as_ref().and_then(|it| it.checkpointed.get(Bytes::new(here)));
        let open = || {
            let (above, name) = split(here);
            Some(open_file_below(&self.folder(above, false).ok()?, name, None).ok()?.0)
        };
        // SQLite changes the times of a database that it only reads in WAL mode.
        let own = own.filter(|_| open().is_some_and(|file| is_database(&file)));
        let known: Vec<_> = [given, own, checkpointed.copied()].into_iter().flatten().collect();
        if known.is_empty() {
            return false;
        }
        let content = hashed.unwrap_or_else(|| self.hash(&open()?).ok());
        self.state.lock().hashed.insert(here.to_vec(), (Stamp::from(found), content));
        content.is_some_and(|content| known.contains(&content))
    }

    fn protection_by_time(&self, here: &[u8], found: &Stat) -> Option<Kept> {
        let guard = self.guard.as_ref()?;
        if self
            .state
            .lock()
            .own
            .get(here)
            .is_some_and(|own| own.stamp == Stamp::from(found).version())
        {
            None
        } else if guard.unsent.iter().any(|unsent| is_in_or_at(here, unsent))
            || self.link_above(here).is_some()
        {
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
            tracing::debug!(path = ?String::from_utf8_lossy(path), reason = ?why, "kept the local file");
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
