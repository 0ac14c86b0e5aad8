//! Places in the cache of a user where something is installed for one task, for one task after the
//! other, or for the elements of one array.
//!
//! Each task that uses a place has a shared lock on one file, so that nobody removes it. The task
//! that fills it has an exclusive lock on a second file. No lock is ever upgraded: on NFS, two
//! tasks that did so would wait for each other forever.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::{FdFlags, fcntl_setfd};

use crate::clock;
use crate::model::time::Duration;
use crate::runtime::storage::caches::{touch, unused_for};
use crate::runtime::storage::task_folders::remove;

/// The folder with the places.
const PLACES: &str = "tasks";

/// The end of the names of lock files. Such a file is empty until its place is ready.
const LOCK: &str = ".lock";

/// The end of the names of the files that are locked while a place is filled.
const FILLING: &str = ".filling";

/// Places that no task has used for so long are removed. The next elements of an array may need
/// theirs again.
const KEEP_FOR: Duration = Duration::from_hours(1);

/// How the names of places begin that one task after the other uses, and for how long.
const KEPT: &str = "kept-";
pub(super) const KEPT_FOR: Duration = Duration::from_hours(24);

/// How many unused places a task removes before it starts.
const REMOVED_MAX: usize = 2;

/// A folder that is locked.
#[derive(Debug)]
pub(super) struct InstallFolder {
    pub(super) folder: PathBuf,
    /// Otherwise it is empty, and nobody else uses it.
    pub(super) is_ready: bool,
    lock: File,
    /// Other tasks wait for this lock until the place is ready.
    filling: Option<File>,
}

impl InstallFolder {
    /// Takes the place with this name. Waits while another task prepares it.
    pub(super) fn take(cache: &Path, name: OsString) -> io::Result<Self> {
        let mut place = Self::lock(cache, name, FlockOperation::LockExclusive)?;
        match place.is_ready {
            true => place.filling = None,
            false => place.clear()?,
        }
        Ok(place)
    }

    /// Takes a place with this key for this task alone: one that an earlier task has used, or else
    /// a new one. Also returns what was noted about it. It has to be cleared unless it is ready.
    pub(super) fn take_free(cache: &Path, key: &str) -> io::Result<(Self, Vec<u8>)> {
        let mut number = 0_u32;
        loop {
            let name = format!("{KEPT}{key}-{number}").into();
            match Self::lock(cache, name, FlockOperation::NonBlockingLockExclusive) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => number += 1,
                place => {
                    let (mut place, mut noted) = (place?, Vec::new());
                    place.lock.read_to_end(&mut noted)?;
                    return Ok((place, noted));
                }
            }
        }
    }

    fn lock(cache: &Path, name: OsString, how: FlockOperation) -> io::Result<Self> {
        let places = cache.join(PLACES);
        fs::create_dir_all(&places)?;
        let folder = places.join(name);
        let lock = loop {
            let lock = lockable().create(true).open(beside(&folder, LOCK))?;
            touch(&lock)?;
            flock(&lock, FlockOperation::LockShared)?;
            // Another task may have removed it meanwhile.
            if lock.metadata()?.nlink() > 0 {
                break lock;
            }
        };
        let filling = lockable().create(true).open(beside(&folder, FILLING))?;
        flock(&filling, how)?;
        Ok(Self { folder, is_ready: lock.metadata()?.len() > 0, lock, filling: Some(filling) })
    }

    /// Empties the place. A task may have been killed while it filled it, or have changed it.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.note(&[])?;
        self.folder.parent().into_iter().for_each(remove_unused);
        remove(&self.folder)?;
        fs::create_dir(&self.folder)
    }

    /// Replaces what the next task learns about the place. Without a note it is not ready.
    pub(super) fn note(&mut self, note: &[u8]) -> io::Result<()> {
        self.is_ready = !note.is_empty();
        self.lock.set_len(0)?;
        self.lock.write_all(note)
    }

    /// Lets others use the place, too.
    pub(super) fn share(&mut self) -> io::Result<()> {
        if !self.is_ready {
            self.note(b"ready")?;
        }
        self.filling = None;
        self.keep()
    }

    /// Keeps the place locked until the command of this task has ended, which inherits the lock.
    pub(super) fn keep(&self) -> io::Result<()> {
        for file in self.filling.iter().chain([&self.lock]) {
            fcntl_setfd(file, FdFlags::empty())?;
        }
        Ok(())
    }
}

/// How lock files are opened. NFS grants a shared lock only on a file that is open for reading, and
/// an exclusive one only on a file that is open for writing.
fn lockable() -> OpenOptions {
    let mut options = File::options();
    options.read(true).append(true);
    options
}

/// The path of a place's file with this end of its name.
fn beside(folder: &Path, end: &str) -> OsString {
    let mut path = folder.as_os_str().to_owned();
    path.push(end);
    path
}

/// Removes some places of tasks that have ended. Not all: the next task waits for it.
fn remove_unused(places: &Path) {
    let mut removed = 0;
    for entry in fs::read_dir(places).into_iter().flatten().flatten() {
        let path = entry.path();
        let Some(folder) = path.to_str().and_then(|path| path.strip_suffix(LOCK)) else { continue };
        let is_kept = entry.file_name().to_string_lossy().starts_with(KEPT);
        let keep_for = if is_kept { KEPT_FOR } else { KEEP_FOR };
        let is_unused = |file: &File| {
            // An empty lock file marks a private place: it is removed once it is unlocked.
            let is_shared = file.metadata().is_ok_and(|found| found.len() > 0);
            let is_old = unused_for(file, clock::wall()).is_ok_and(|unused| unused >= keep_for);
            (is_old || !is_shared) && file.try_lock().is_ok()
        };
        if let Some(_lock) = lockable().open(&path).ok().filter(is_unused) {
            // What cannot be removed stays until the whole cache is removed.
            let _ = remove(Path::new(folder));
            let _ = fs::remove_file(beside(folder.as_ref(), FILLING));
            let _ = fs::remove_file(&path);
            removed += 1;
        }
        if removed == REMOVED_MAX {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_place_is_prepared_once_and_removed_when_no_task_uses_it() {
        let cache = tempfile::tempdir().unwrap();
        let take = |name: &str| InstallFolder::take(cache.path(), name.into()).unwrap();
        let mut first = take("a");
        fs::write(first.folder.join("x"), "x").unwrap();
        assert!(!first.is_ready);
        // As if the task had been killed.
        drop(first);
        first = take("a");
        assert!(!first.is_ready && !first.folder.join("x").exists());
        first.share().unwrap();
        let second = take("a");
        assert!(second.is_ready);
        drop(second);
        let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        first.lock.set_modified(long_ago).unwrap();
        take("b");
        assert!(first.folder.exists());
        let folder = first.folder.clone();
        drop(first);
        take("c");
        assert!(!folder.exists() && !Path::new(&beside(&folder, FILLING)).exists());
    }

    #[test]
    fn a_kept_place_goes_to_one_task_at_a_time() {
        let cache = tempfile::tempdir().unwrap();
        let take = || InstallFolder::take_free(cache.path(), "a").unwrap();
        let (mut first, _) = take();
        first.note(b"first").unwrap();
        let (second, noted) = take();
        assert!(second.folder != first.folder && noted.is_empty());
        let folder = first.folder.clone();
        drop(first);
        let (third, noted) = take();
        assert_eq!((third.folder, &noted[..]), (folder, &b"first"[..]));
    }

    /// On NFS, a task keeps its shared lock while it waits for an exclusive one.
    #[test]
    fn a_shared_lock_of_another_task_delays_nobody() {
        let cache = tempfile::tempdir().unwrap();
        let places = cache.path().join(PLACES);
        fs::create_dir(&places).unwrap();
        let other = File::create(beside(&places.join("a"), LOCK)).unwrap();
        other.lock_shared().unwrap();
        let (taken, places) = std::sync::mpsc::sync_channel(0);
        for _ in 0..2 {
            let taken = taken.clone();
            let cache = cache.path().to_owned();
            std::thread::spawn(move || {
                taken.send(InstallFolder::take(&cache, "a".into()).unwrap())
            });
        }
        let next = || places.recv_timeout(Duration::from_mins(1)).unwrap();
        let mut first = next();
        assert!(!first.is_ready);
        first.share().unwrap();
        assert!(next().is_ready);
    }

    /// NFS turns `flock` into the locks of `fcntl`, which check how a file was opened.
    #[test]
    fn lock_files_are_open_for_both_kinds_of_locks() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let file = lockable().open(file.path()).unwrap();
        for kind in [FlockOperation::LockShared, FlockOperation::LockExclusive] {
            rustix::fs::fcntl_lock(&file, kind).unwrap();
        }
    }
}
