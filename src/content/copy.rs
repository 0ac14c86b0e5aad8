//! Copies the files of a job for a task.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, Timespec, Timestamps, statat, utimensat};
use tokio::sync::oneshot;

use super::map_parallel;
use super::stamp::{FileTime, changed};
use super::store::{Folders, Store};
use crate::clock;
use crate::model::files::{Entry, FileHash, JobFiles, Kind, Manifest, split};
use crate::runtime::{
    Account, Copied, Copies, FOLDER, NUMBERS, Project, Space, Spare, take_spare_copy,
};

/// Bytes that are read at once.
const PIECE: usize = 256 * 1024;

/// Files of at least this size share their disk space with the stored content, where the file
/// system can do that.
const CLONE_MIN: u64 = 1024 * 1024;

/// The inode number of a copy, when it was last changed, and whether its modification time has the
/// index of its entry.
type Made = ((u64, FileTime), bool);

/// What a thread that copies files uses again.
#[derive(Default)]
struct Copier {
    buffer: Vec<u8>,
    /// The folder of the last file, and its path. The system finds a name faster than a long path.
    folder: Option<(Vec<u8>, OwnedFd)>,
}

/// Why files cannot be copied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// A content is missing, or was damaged and is missing from now on.
    #[error("the content of `{path}` is missing")]
    Missing {
        path: String,
        /// Whether it is a result of an earlier attempt.
        is_carried: bool,
    },
    /// The disk is full, or does not work.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Store {
    /// Copies all files of a job for a task of this name. Those that are `carried` from an earlier
    /// attempt replace others.
    pub(crate) async fn copy(
        &self,
        files: &JobFiles,
        manifest: Arc<Manifest>,
        carried: Option<(FileHash, Arc<Manifest>)>,
        task: String,
        owner: CopyOwner,
    ) -> Result<Project, CopyError> {
        let folders = self.folders.clone();
        let (hash, start) = (files.manifest, files.folder.clone());
        let (asked, _waits) = oneshot::channel::<()>();
        let copy = move || {
            let folder = folders.root.join("ready").join(task);
            // Left by an earlier attempt to copy.
            let _ = fs::remove_dir_all(&folder);
            let earlier = carried.as_ref().map(|(_, manifest)| &**manifest);
            let copied = folders.copy(&manifest, earlier, &folder, &owner);
            if let Err(CopyError::Missing { is_carried, .. }) = copied {
                let damaged = carried.filter(|_| is_carried).map_or(hash, |(carried, _)| carried);
                folders.remove_manifest(damaged)?;
            }
            if copied.is_err() || asked.is_closed() {
                let _ = fs::remove_dir_all(&folder);
            }
            Ok(copied.map(|copies| Project { folder, copies, start }))
        };
        self.disk.run(copy).await?
    }
}

impl Store {
    /// Removes the copies for a task that was not started.
    pub(crate) async fn remove_copy(&self, task: String) {
        let folder = self.folders.root.join("ready").join(task);
        let remove = move || {
            // If this fails, the next start of the daemon removes it.
            let _ = fs::remove_dir_all(folder);
            Ok(())
        };
        let _ = self.disk.run(remove).await;
    }
}

impl Folders {
    /// Copies files into a new folder. Those that are `carried` from an earlier attempt replace
    /// others.
    pub(super) fn copy(
        &self,
        manifest: &Manifest,
        carried: Option<&Manifest>,
        to: &Path,
        owner: &CopyOwner,
    ) -> Result<Copies, CopyError> {
        let needed = manifest.bytes().saturating_add(carried.map_or(0, Manifest::bytes));
        if !Space::of(&self.root)?.has_room_for(needed) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        // See `runtime/copies.rs`.
        let time = Timespec { tv_sec: clock::wall().secs().cast_signed(), tv_nsec: 0 };
        fs::create_dir(to)?;
        give(to, owner)?;
        let known = copied(manifest);
        let made = self.copy_into(manifest, &known, to, owner, time)?;
        if let Some(carried) = carried {
            // They count as changed: they are results of this task, too.
            let time = Timespec { tv_nsec: NUMBERS, ..time };
            make_way(carried, to)?;
            let owner = CopyOwner { spare: None, ..owner.clone() };
            let known = copied(carried);
            self.copy_into(carried, &known, to, &owner, time).map_err(|error| match error {
                CopyError::Missing { path, .. } => CopyError::Missing { path, is_carried: true },
                error => error,
            })?;
        }
        let last = made.iter().map(|(found, _)| found.1).max();
        let numbered = made.iter().all(|(_, is_numbered)| *is_numbered);
        let spare = owner.spare.as_ref().map(|folder| Spare {
            folder: folder.as_os_str().as_bytes().to_vec().into(),
            copied: known,
        });
        let paths = manifest.entries.iter().map(|entry| entry.path.clone());
        let entries = paths.zip(made.into_iter().map(|(found, _)| found.0)).collect();
        Ok(Copies { time: time.tv_sec, numbered, made: last, entries, spare })
    }

    /// Copies files into a folder, with this modification time, to which the index of the entry is
    /// added. Some file systems do not keep it.
    fn copy_into(
        &self,
        manifest: &Manifest,
        copied: &[Option<Copied>],
        to: &Path,
        owner: &CopyOwner,
        time: Timespec,
    ) -> Result<Vec<Made>, CopyError> {
        let permissions = to.metadata()?.permissions();
        // Folders that are taken from the last task, with all that is in them.
        let mut taken = HashSet::new();
        for (Entry { path, kind }, copied) in manifest.entries.iter().zip(copied) {
            if *kind != Kind::Folder {
                continue;
            }
            let at = to.join(OsStr::from_bytes(path));
            let is_in_taken = taken.contains(split(path).0);
            if is_in_taken || copied.is_some_and(|copied| owner.take_spare(copied, &at)) {
                taken.insert(path.as_slice());
                // That task may have changed them.
                fs::set_permissions(at, permissions.clone())?;
            } else if !at.is_dir() {
                fs::create_dir(&at)?;
            }
        }
        map_parallel(&manifest.entries, |Copier { buffer, folder }, index, entry| {
            buffer.resize(PIECE, 0);
            let parent = split(&entry.path).0;
            if !taken.contains(parent) {
                self.copy_entry(entry, to, owner, buffer)?;
            }
            let (_, open) = match folder {
                Some(known) if known.0 == parent => known,
                _ => folder.insert((
                    parent.into(),
                    File::open(to.join(OsStr::from_bytes(parent)))?.into(),
                )),
            };
            let time = Timespec { tv_nsec: time.tv_nsec + index as i64, ..time };
            let (made, size) = finish_entry(entry, open, time)?;
            if entry.kind.content().is_none_or(|content| content.1 == size) {
                return Ok(made);
            }
            // A spare copy was damaged.
            fs::remove_file(to.join(OsStr::from_bytes(&entry.path)))?;
            self.copy_entry(entry, to, &CopyOwner { spare: None, ..owner.clone() }, buffer)?;
            Ok(finish_entry(entry, open, time)?.0)
        })
    }

    fn copy_entry(
        &self,
        Entry { path, kind }: &Entry,
        to: &Path,
        owner: &CopyOwner,
        buffer: &mut [u8],
    ) -> Result<(), CopyError> {
        let at = to.join(OsStr::from_bytes(path));
        match (kind, copied_as(kind)) {
            (Kind::Link(target), _) => symlink(OsStr::from_bytes(target), &at)?,
            (Kind::File { size, .. }, Some(copied)) if !owner.take_spare(copied, &at) => {
                let mut options = File::options();
                let new = options.write(true).create_new(true).mode(copied.1).open(&at)?;
                if !self.copy_content(copied.0, *size, &new, buffer)? {
                    let path = String::from_utf8_lossy(path).into_owned();
                    return Err(CopyError::Missing { path, is_carried: false });
                }
            }
            _ => {}
        }
        Ok(give(&at, owner)?)
    }

    /// Copies a content. Returns false if it is missing or damaged; it is missing then.
    fn copy_content(
        &self,
        content: FileHash,
        size: u64,
        mut to: &File,
        buffer: &mut [u8],
    ) -> io::Result<bool> {
        let path = self.content(content);
        let mut from = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        let is_cloned = size >= CLONE_MIN && clone(&from, to);
        let mut hasher = blake3::Hasher::new();
        loop {
            let len = match from.read(buffer) {
                Ok(0) => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                len => len?,
            };
            hasher.update(&buffer[..len]);
            if !is_cloned {
                to.write_all(&buffer[..len])?;
            }
        }
        let is_whole = FileHash(hasher.finalize().into()) == content;
        if !is_whole {
            tracing::warn!(%content, "a stored file is damaged");
            fs::remove_file(path)?;
        }
        Ok(is_whole)
    }
}

/// Removes what is in the way of these files.
fn make_way(manifest: &Manifest, to: &Path) -> io::Result<()> {
    for Entry { path, kind } in &manifest.entries {
        let at = to.join(OsStr::from_bytes(path));
        match fs::symlink_metadata(&at) {
            Ok(found) if found.is_dir() && *kind == Kind::Folder => {}
            Ok(found) if found.is_dir() => fs::remove_dir_all(&at)?,
            Ok(_) => fs::remove_file(&at)?,
            Err(_) => {}
        }
    }
    Ok(())
}

/// Sets the modification time of a copy in this folder. Also returns its size.
fn finish_entry(
    Entry { path, kind }: &Entry,
    folder: &OwnedFd,
    time: Timespec,
) -> io::Result<(Made, u64)> {
    let name = split(path).1;
    if *kind != Kind::Folder {
        let times = Timestamps { last_access: time, last_modification: time };
        utimensat(folder, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    let found = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let is_numbered = *kind == Kind::Folder || found.st_mtime_nsec as i64 == time.tv_nsec;
    Ok(((changed(&found), is_numbered), found.st_size.cast_unsigned()))
}

/// What each entry of a manifest is when it is copied; `None` for links and empty folders.
fn copied(manifest: &Manifest) -> Vec<Option<Copied>> {
    // What is in each folder. A folder comes after that.
    let mut inside: HashMap<&[u8], Vec<u8>> = HashMap::new();
    let mut copied: Vec<Option<Copied>> = Vec::with_capacity(manifest.entries.len());
    for Entry { path, kind } in manifest.entries.iter().rev() {
        let folder = (*kind == Kind::Folder).then(|| inside.remove(path.as_slice())).flatten();
        let folder = folder.map(|inside| (super::hash(&inside), FOLDER));
        let entry = copied_as(kind).or(folder);
        let (parent, name) = split(path);
        let link = if let Kind::Link(target) = kind { target.as_slice() } else { b"" };
        let (content, mode) = entry.unwrap_or((FileHash([0; 32]), 0));
        let described = inside.entry(parent).or_default();
        // Names and links have no NUL bytes.
        for part in [name, b"\0", link, b"\0", &content.0, &mode.to_le_bytes()] {
            described.extend_from_slice(part);
        }
        copied.push(entry);
    }
    copied.reverse();
    copied
}

/// The content and the permissions of the copy of a file.
fn copied_as(kind: &Kind) -> Option<Copied> {
    let Kind::File { hash, executable, private, .. } = kind else { return None };
    let mode = if *executable { 0o755 } else { 0o644 };
    Some((*hash, if *private { mode & 0o700 } else { mode }))
}

/// For whom files are copied.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyOwner {
    /// The account of the task, if it is not that of the daemon.
    pub(crate) account: Option<Account>,
    /// The folder with copies that earlier tasks of the user have left.
    pub(crate) spare: Option<PathBuf>,
}

impl CopyOwner {
    fn take_spare(&self, copied: Copied, to: &Path) -> bool {
        self.spare.as_ref().is_some_and(|spare| take_spare_copy(spare, copied, to))
    }
}

/// Gives a new file, link or folder to the account of a task.
fn give(path: &Path, owner: &CopyOwner) -> io::Result<()> {
    let account = owner.account.as_ref();
    account.map_or(Ok(()), |account| lchown(path, Some(account.uid), Some(account.gid)))
}

/// Lets a new file share the disk space of another one, if the file system can do that.
#[cfg(target_os = "linux")]
fn clone(from: &File, to: &File) -> bool {
    rustix::fs::ioctl_ficlone(to, from).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn clone(_: &File, _: &File) -> bool {
    false
}
