//! Incomplete files: their names, which of them stay for the next transfer, and when they go.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, openat, statat, unlinkat};

use super::{Destination, State};
use crate::clock;
use crate::content::{begun, hash};
use crate::fs::stamp::UNFINISHED;
use crate::model::files::{Entry, join, split};

/// Nobody continues an incomplete file of another job or copy that has not grown for so long.
const ABANDONED_SECS: i64 = 24 * 60 * 60;
/// Ends the name of a file that a later transfer can continue.
const BEGUN: &[u8] = b".part";

impl Destination {
    pub(super) fn whose(&self) -> &str {
        self.guard.as_ref().map_or("copy", |guard| &guard.suffix)
    }

    fn prefix(&self) -> Vec<u8> {
        [UNFINISHED, self.whose().as_bytes(), b"-"].concat()
    }

    /// What the names of all versions of an entry begin with, while they arrive.
    fn begun_prefix(&self, entry: &Entry) -> Vec<u8> {
        let local = self.local(&entry.path);
        [&self.prefix(), &hash(split(&local).1).to_string().as_bytes()[..8]].concat()
    }

    /// The name for the content of a large entry from an offset on, while it arrives.
    pub(super) fn begun_name(&self, entry: &Entry, from: u64) -> Option<Vec<u8>> {
        let version = begun::name(entry, &(&entry.kind, from))?.to_string();
        Some([&self.begun_prefix(entry), &version.as_bytes()[..16], BEGUN].concat())
    }

    /// Takes over what earlier copies have left of any version of an entry, in the folder with this
    /// path. It is then continued or removed.
    pub(super) fn claim_begun(&self, path: &[u8], entry: &Entry) {
        let State { begun, begun_copies, .. } = &mut *self.state.lock();
        if !begun_copies.is_empty() {
            let prefix = join(path, &self.begun_prefix(entry));
            begun.extend(begun_copies.extract_if(.., |it| it.starts_with(&prefix)));
        }
    }

    /// Creates a file with such a name, or with another if that is in use.
    pub(super) fn create_unfinished(
        &self,
        folder: &OwnedFd,
        name: Option<Vec<u8>>,
        mode: Mode,
    ) -> io::Result<(OwnedFd, Vec<u8>)> {
        if let Some(name) = name
            && let Some(file) = begun::create(folder, &name, mode)
        {
            return Ok((file.into(), name));
        }
        let (flags, name) =
            (OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC, self.new_name());
        Ok((openat(folder, name.as_slice(), flags, mode)?, name))
    }

    pub(super) fn take_begun(&self, folder: &OwnedFd, name: &[u8]) -> Option<File> {
        begun::take(folder, name, self.owner.map(|(user, _)| user))
    }

    /// Removes an incomplete file in the folder with this path, unless it can be continued.
    pub(super) fn leave(&self, folder: &OwnedFd, path: &[u8], name: &[u8]) {
        match name.ends_with(BEGUN) {
            true => _ = self.state.lock().begun.insert(join(path, name)),
            false => _ = unlinkat(folder, name, AtFlags::empty()),
        }
    }

    /// Removes the beginnings that no transfer is continuing.
    pub(super) fn remove_begun(&self) {
        let paths = std::mem::take(&mut self.state.lock().begun);
        for (above, name) in paths.iter().map(|path| split(path)) {
            if let Ok(folder) = self.folder(above, false)
                && let Some(_locked) = self.take_begun(&folder, name)
            {
                let _ = unlinkat(&folder, name, AtFlags::empty());
            }
        }
    }

    /// Removes what killed deliveries have left, before the first file of this one is written here.
    pub(super) fn sweep(&self, folder: &OwnedFd, path: &[u8]) {
        // Held until the end, so that nothing new is removed.
        let mut state = self.state.lock();
        if !state.swept.insert(path.to_vec()) {
            return;
        }
        let own = self.prefix();
        for entry in Dir::read_from(folder).into_iter().flatten().flatten() {
            let name = entry.file_name().to_bytes();
            let is_abandoned = (name.starts_with(b".gpuvine-job-")
                || name.starts_with(b".gpuvine-copy-"))
                && statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|it| {
                    clock::wall().secs().cast_signed() - it.st_ctime > ABANDONED_SECS
                });
            let is_of_job = self.guard.is_some() && name.starts_with(&own);
            if is_of_job && name.ends_with(BEGUN) {
                state.begun.insert(join(path, name));
            } else if is_of_job || is_abandoned {
                let _ = unlinkat(folder, entry.file_name(), AtFlags::empty());
            } else if name.starts_with(&own) && name.ends_with(BEGUN) {
                state.begun_copies.insert(join(path, name));
            }
        }
    }
}
