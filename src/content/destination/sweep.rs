//! Incomplete files: their names, which of them stay for the next transfer, and when they go.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, fstat, openat, renameat, statat};
use rustix::io::Errno;

use super::{Destination, State, exists};
use crate::best_effort;
use crate::clock;
use crate::content::{begun, hash};
use crate::fs::stamp::UNFINISHED;
use crate::model::files::{Entry, Manifest, join, split};

/// Nobody completes a file of another job or copy that has not grown for so long.
const ABANDONED_SECS: i64 = 24 * 60 * 60;
/// The same for a beginning, which may be of this job: a laptop can be closed over a holiday.
const BEGUN_ABANDONED_SECS: i64 = 14 * ABANDONED_SECS;
/// Begins and ends the name of a file that a later transfer can continue. The name has no job in
/// it, so `run`, `pull` and `cp` continue each other's files.
const BEGUN: [&[u8]; 2] = [b".gpuvine-begun-", b".part"];
/// Ends that name once the file is complete. No transfer writes to a file with such a name.
const COMPLETE: &[u8] = b"-complete.part";
/// How long a transfer waits for the lock of its beginning. Bytes of the transfer before it may
/// still be on their way, and a child process shares the lock until it has started its program.
const RELEASED_WITHIN: Duration = Duration::from_secs(3);

impl Destination {
    pub(super) fn whose(&self) -> &str {
        self.guard.as_ref().map_or("copy", |guard| &guard.suffix)
    }

    /// What the names of all versions of an entry begin with, while they arrive.
    fn begun_prefix(&self, entry: &Entry) -> Vec<u8> {
        let local = self.local(&entry.path);
        [BEGUN[0], &hash(split(&local).1).to_string().as_bytes()[..8]].concat()
    }

    /// The name for the content of a large entry from an offset on, while it arrives.
    pub(super) fn begun_name(&self, entry: &Entry, from: u64) -> Option<Vec<u8>> {
        let version = begun::name(entry, &(&entry.kind, from))?.to_string();
        Some([&self.begun_prefix(entry), &version.as_bytes()[..16], BEGUN[1]].concat())
    }

    /// The name for the complete content of a large entry, while it waits for other files.
    pub(super) fn complete_name(&self, entry: &Entry) -> Option<Vec<u8>> {
        as_complete(&self.begun_name(entry, 0)?)
    }

    /// Takes over what earlier transfers have left of any version of an entry, in the folder with
    /// this path. It is then continued or removed.
    pub(super) fn claim_begun(&self, path: &[u8], entry: &Entry) {
        let State { begun, unclaimed, .. } = &mut *self.state.lock();
        if !unclaimed.is_empty() {
            let prefix = join(path, &self.begun_prefix(entry));
            begun.extend(unclaimed.extract_if(.., |it| it.starts_with(&prefix)));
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

    /// Opens a beginning to continue it.
    pub(super) fn take_begun(&self, folder: &OwnedFd, name: &[u8]) -> Option<File> {
        self.lock_begun(folder, name, RELEASED_WITHIN)
    }

    fn lock_begun(&self, folder: &OwnedFd, name: &[u8], wait: Duration) -> Option<File> {
        begun::take(folder, name, self.owner.map(|(user, _)| user), wait)
    }

    /// Removes an incomplete file in the folder with this path, unless it can be continued.
    pub(super) fn leave(&self, folder: &OwnedFd, path: &[u8], name: &[u8]) {
        match name.starts_with(BEGUN[0]) {
            true => _ = self.state.lock().begun.insert(join(path, name)),
            false => best_effort::unlink(folder, name),
        }
    }

    /// Removes the claimed beginnings that no transfer is continuing. The others stay claimed.
    pub(super) fn remove_begun(&self, manifest: &Manifest) {
        let mut paths = std::mem::take(&mut self.state.lock().begun);
        paths.retain(|path| {
            let (above, name) = split(path);
            let Ok(folder) = self.folder(above, false) else { return false };
            self.remove_unless_locked(&folder, name);
            if !manifest.has_folder(above) {
                self.remove_if_empty_step(above);
            }
            exists(&folder, name)
        });
        self.state.lock().begun.extend(paths);
    }

    /// Removes the beginnings in a folder that the job has deleted.
    pub(super) fn remove_all_begun(&self, folder: &OwnedFd) {
        for entry in Dir::read_from(folder).into_iter().flatten().flatten() {
            let name = entry.file_name().to_bytes();
            if name.starts_with(BEGUN[0]) {
                self.remove_unless_locked(folder, name);
            }
        }
    }

    fn remove_unless_locked(&self, folder: &OwnedFd, name: &[u8]) {
        if let Some(_locked) = self.lock_begun(folder, name, Duration::ZERO) {
            best_effort::unlink(folder, name);
        }
    }

    /// Removes what killed deliveries have left, before the first file of this one is written here.
    pub(super) fn sweep(&self, folder: &OwnedFd, path: &[u8]) {
        // Held until the end, so that nothing new is removed.
        let mut state = self.state.lock();
        if !state.swept.insert(path.to_vec()) {
            return;
        }
        let own = [UNFINISHED, self.whose().as_bytes(), b"-"].concat();
        for entry in Dir::read_from(folder).into_iter().flatten().flatten() {
            let name = entry.file_name().to_bytes();
            let is_begun = name.starts_with(BEGUN[0]);
            let kept_secs = if is_begun { BEGUN_ABANDONED_SECS } else { ABANDONED_SECS };
            let is_abandoned = (is_begun
                || name.starts_with(b".gpuvine-job-")
                || name.starts_with(b".gpuvine-copy-"))
                && statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)
                    .is_ok_and(|it| clock::wall().secs().cast_signed() - it.st_ctime > kept_secs);
            if is_abandoned || self.guard.is_some() && name.starts_with(&own) {
                best_effort::unlink(folder, entry.file_name().to_bytes());
            } else if is_begun {
                state.unclaimed.insert(join(path, name));
            }
        }
    }
}

/// Renames a beginning that has become complete, and returns its name. The file waits for others
/// without a lock, so another transfer could replace it with a new beginning under the first name.
pub(super) fn mark_complete(folder: &OwnedFd, name: Vec<u8>, file: &File) -> io::Result<Vec<u8>> {
    let Some(complete) = as_complete(&name) else { return Ok(name) };
    if statat(folder, name.as_slice(), AtFlags::SYMLINK_NOFOLLOW)?.st_ino != fstat(file)?.st_ino {
        return Err(Errno::NOENT.into());
    }
    renameat(folder, name, folder, complete.as_slice())?;
    Ok(complete)
}

/// `None` if the name is not that of a beginning.
fn as_complete(name: &[u8]) -> Option<Vec<u8>> {
    Some([name.strip_suffix(BEGUN[1])?, COMPLETE].concat())
}
