//! Copies the files of a job for a task.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, statat, utimensat};
use tokio::sync::oneshot;

use super::carried::without_orphans;
use super::checkpoint::is_state;
use super::clones::clone;
use super::hash_start;
use super::inherit::Inherited;
use super::map_parallel;
use super::store::{Folders, Store};
use crate::best_effort;
use crate::clock;
use crate::fs::kinds::is_weights;
use crate::fs::space::Space;
use crate::fs::stamp::SECOND;
use crate::fs::stamp::{FileTime, Stamp, file_time, timestamps};
use crate::model::files::{Entry, FileHash, JobFiles, Kind, Manifest, split};
use crate::model::order::Order as _;
use crate::model::time::Duration;
use crate::runtime::{
    Account, Copied, Copies, FOLDER, Given, NO_FILE, Project, Spare, SpareSet, modified,
};

/// Bytes that are read at once.
const PIECE: usize = 256 * 1024;

/// A stored content with so many bytes is hashed by other threads while it is copied.
const THREADED_MIN: u64 = 64 * 1024 * 1024;

/// Longest tick of Linux's clock for files.
const TICK_MAX_MS: u32 = 10;

/// A copy as the file system has it.
struct Made {
    inode: u64,
    changed: FileTime,
    modified: i64,
    size: u64,
}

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
        let mut private = self.private_folders(hash).await?;
        private.add(owner.inherited.private_folders.clone());
        if let Some((earlier, _)) = &carried {
            private.add(self.private_folders(*earlier).await?);
        }
        let (asked, _waits) = oneshot::channel::<()>();
        let copy = move || {
            let folder = folders.root.join("ready").join(task);
            // Left by an earlier attempt to copy.
            best_effort::remove_dir_all(&folder);
            let earlier = carried.as_ref().map(|(_, manifest)| &**manifest);
            let copied = folders.copy(&manifest, earlier, &folder, &owner).and_then(|copies| {
                private.restrict(&folder)?;
                Ok(copies)
            });
            if let Err(CopyError::Missing { is_carried, .. }) = copied {
                let damaged = carried.filter(|_| is_carried).map_or(hash, |(carried, _)| carried);
                folders.remove_manifest(damaged)?;
            }
            if copied.is_err() || asked.is_closed() {
                best_effort::remove_dir_all(&folder);
            }
            Ok(copied.map(|copies| Project { folder, copies, start, seen_at: Default::default() }))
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
            best_effort::remove_dir_all(folder);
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
        let merged = carried.map(|carried| with_results(manifest, carried));
        let all = merged.as_ref().unwrap_or(manifest);
        Space::of(&self.root)?.check_room(all.bytes())?;
        fs::create_dir(to)?;
        give(to, owner)?;
        let is_carried = |path: &[u8]| carried.is_some_and(|carried| carried.find(path).is_some());
        let copied = copied(all);
        let mut made = self.copy_into(all, &copied, to, owner).map_err(|error| match error {
            CopyError::Missing { path, .. } => {
                CopyError::Missing { is_carried: is_carried(path.as_bytes()), path }
            }
            error => error,
        })?;
        if owner.has_results || all.entries.iter().any(|entry| is_weights(&entry.path)) {
            order_change_times(all, &mut made, to)?;
        }
        let given = all.entries.iter().zip(&made).map(|(entry, made)| match entry.kind {
            Kind::Folder => Given::Folder,
            _ if is_carried(&entry.path) => Given::Carried,
            _ => Given::Copy(made.modified),
        });
        let given: Vec<Given> = given.collect();
        // Folders are not compared by their times.
        let files = all.entries.iter().zip(&made).filter(|(entry, _)| entry.kind != Kind::Folder);
        let last = files.map(|(_, made)| made.changed).max().unwrap_or_default();
        let mut times = HashSet::new();
        if given.iter().any(|given| matches!(given, Given::Copy(time) if !times.insert(*time))) {
            wait_for_tick(to, last);
        }
        let paths = all.entries.iter().map(|entry| entry.path.clone());
        let entries = paths.zip(made.iter().map(|made| made.inode)).collect();
        let mut copies = Copies::new(entries, given, last);
        copies.removed_before = carried.map(|it| it.removed.clone()).unwrap_or_default();
        let first = |entry: &Entry| {
            (
                entry.path.clone(),
                match &entry.kind {
                    Kind::Link(target) => super::hash(target),
                    kind => kind.content().map_or(NO_FILE, |it| it.0),
                },
            )
        };
        copies.replaced_before = manifest
            .entries
            .iter()
            .filter(|it| matches!(it.kind, Kind::Link(_)))
            .map(first)
            .collect();
        if let Some(carried) = carried {
            let is_new = |it: &&Entry| it.kind == Kind::Folder && !manifest.has_folder(&it.path);
            copies.made_before =
                carried.entries.iter().filter(is_new).map(|it| it.path.clone()).collect();
            copies.replaced_before.extend(manifest.changed_since(all).map(|it| first(it.1)));
        }
        copies.spare = owner
            .spare
            .as_ref()
            .map(|folder| Spare { folder: folder.as_os_str().as_bytes().to_vec().into(), copied });
        Ok(copies)
    }

    /// Copies files into a folder.
    fn copy_into(
        &self,
        manifest: &Manifest,
        copied: &[Option<Copied>],
        to: &Path,
        owner: &CopyOwner,
    ) -> Result<Vec<Made>, CopyError> {
        // For manifests of earlier versions. Not a time that a write of the task can give a file.
        let now = (clock::wall().secs().cast_signed() - 1) * SECOND;
        let permissions = to.metadata()?.permissions();
        let spare = owner.spare.as_deref().and_then(SpareSet::claim);
        let spare = spare.as_ref();
        // Folders that are taken from the last task, with all that is in them.
        let mut taken = HashSet::new();
        for (Entry { path, kind, .. }, copied) in manifest.entries.iter().zip(copied) {
            if *kind != Kind::Folder {
                continue;
            }
            let at = to.join(OsStr::from_bytes(path));
            let is_in_taken = taken.contains(split(path).0);
            if is_in_taken || spare.zip(*copied).is_some_and(|(set, it)| set.take(it, &at)) {
                taken.insert(path.as_slice());
                // That task may have changed them.
                fs::set_permissions(at, permissions.clone())?;
            } else if !at.is_dir() {
                fs::create_dir(&at)?;
            }
        }
        let clone_min = self.clone_min(manifest.bytes());
        let made = map_parallel(&manifest.entries, |Copier { buffer, folder }, _, entry| {
            buffer.resize(PIECE, 0);
            let parent = split(&entry.path).0;
            let is_old = taken.contains(parent);
            if !is_old {
                self.copy_entry(entry, to, (owner, spare), clone_min, buffer)?;
            }
            let (_, open) = match folder {
                Some(known) if known.0 == parent => known,
                _ => folder.insert((
                    parent.into(),
                    File::open(to.join(OsStr::from_bytes(parent)))?.into(),
                )),
            };
            let made = finish_entry(entry, open, now, is_old)?;
            if entry.kind.content().is_none_or(|content| content.1 == made.size) {
                return Ok(made);
            }
            // A spare copy was damaged.
            fs::remove_file(to.join(OsStr::from_bytes(&entry.path)))?;
            self.copy_entry(entry, to, (owner, None), clone_min, buffer)?;
            Ok::<_, CopyError>(finish_entry(entry, open, now, false)?)
        })?;
        set_folder_times(manifest, to)?;
        Ok(made)
    }

    fn copy_entry(
        &self,
        Entry { path, kind, .. }: &Entry,
        to: &Path,
        (owner, spare): (&CopyOwner, Option<&SpareSet>),
        clone_min: u64,
        buffer: &mut [u8],
    ) -> Result<(), CopyError> {
        let at = to.join(OsStr::from_bytes(path));
        let is_taken = |copied| spare.is_some_and(|set| set.take(copied, &at));
        match (kind, copied_as(kind)) {
            (Kind::Link(target), _) => symlink(OsStr::from_bytes(target), &at)?,
            (Kind::File { size, .. }, Some(copied)) if !is_taken(copied) => {
                let mut options = File::options();
                let new = options.write(true).create_new(true).mode(copied.1).open(&at)?;
                let is_whole = match owner.inherited.open(copied.0) {
                    Some(result) => copy_large(&result, &new)? == (copied.0, *size),
                    None => self.copy_content((copied.0, *size), &new, clone_min, buffer)?,
                };
                if !is_whole {
                    let is_inherited = owner.inherited.changes.find(path).is_some();
                    let path = String::from_utf8_lossy(path).into_owned();
                    if is_inherited {
                        let why = format!("the result `{path}` is damaged, or was removed");
                        return Err(io::Error::other(why).into());
                    }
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
        (content, size): (FileHash, u64),
        to: &File,
        clone_min: u64,
        buffer: &mut [u8],
    ) -> io::Result<bool> {
        let path = self.content(content);

        let from = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        let found = if size >= clone_min && clone(&from, to) {
            hash_start(&from, from.metadata()?.len(), |_| true)?.0
        } else if size >= THREADED_MIN {
            copy_large(&from, to)?.0
        } else {
            copy_small(&from, to, buffer)?
        };
        let is_whole = found == content;
        if !is_whole {
            tracing::warn!(%content, "a stored file is damaged");
            fs::remove_file(path)?;
        }
        Ok(is_whole)
    }
}

/// Copies a file through a buffer, and returns its hash.
fn copy_small(mut from: &File, mut to: &File, buffer: &mut [u8]) -> io::Result<FileHash> {
    let mut hasher = blake3::Hasher::new();
    loop {
        let len = match from.read(buffer) {
            Ok(0) => return Ok(FileHash(hasher.finalize().into())),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            len => len?,
        };
        hasher.update(&buffer[..len]);
        to.write_all(&buffer[..len])?;
    }
}

/// Copies a file, and returns its hash and size. The kernel copies or clones it while other threads
/// take the hash.
fn copy_large(mut from: &File, mut to: &File) -> io::Result<(FileHash, u64)> {
    std::thread::scope(|scope| {
        let hashing = scope.spawn(move || hash_start(from, from.metadata()?.len(), |_| true));
        let size = io::copy(&mut from, &mut to)?;
        let (content, _) = hashing.join().map_err(|_| io::Error::other("cannot read it"))??;
        Ok((content, size))
    })
}

/// The files of a job as an attempt with these results has left them.
pub(crate) fn with_results(given: &Manifest, results: &Manifest) -> Manifest {
    let mut all: BTreeMap<&[u8], &Entry> = BTreeMap::new();
    all.extend(given.entries.iter().map(|entry| (entry.path.as_slice(), entry)));
    for path in &results.removed {
        all.remove(path.as_slice());
    }
    all.extend(results.entries.iter().map(|entry| (entry.path.as_slice(), entry)));
    without_orphans(all.into_values().cloned()).into()
}

/// Gives the folders of a manifest their times. Creating a file in one would change it again.
pub(super) fn set_folder_times(manifest: &Manifest, top: &Path) -> io::Result<()> {
    for Entry { path, kind, modified } in &manifest.entries {
        if let (Kind::Folder, Some(modified)) = (kind, modified) {
            let at = top.join(OsStr::from_bytes(path));
            utimensat(CWD, at, &timestamps(*modified), AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(())
}

/// Gives the folders and the saved models the order of change times that their modification times
/// have. Scripts find their latest checkpoint with `os.path.getctime`.
fn order_change_times(manifest: &Manifest, made: &mut [Made], top: &Path) -> io::Result<()> {
    let mut siblings = BTreeMap::<_, Vec<usize>>::new();
    for (index, Entry { path, kind, modified }) in manifest.entries.iter().enumerate() {
        if modified.is_some() && (*kind == Kind::Folder || is_state(path)) {
            siblings.entry(split(path).0).or_default().push(index);
        }
    }
    siblings.retain(|_, indexes| indexes.len() > 1);
    for indexes in siblings.values_mut() {
        indexes.order_by_key(|index| manifest.entries[*index].modified);
    }

    let mut touch = |index: &usize| {
        let Entry { path, modified, .. } = &manifest.entries[*index];
        let at = top.join(OsStr::from_bytes(path));
        utimensat(CWD, &at, &timestamps(modified.unwrap_or(0)), AtFlags::SYMLINK_NOFOLLOW)?;
        made[*index].changed = Stamp::from(&rustix::fs::lstat(&at)?).changed_at();
        io::Result::Ok(made[*index].changed)
    };
    let older = siblings.values().flat_map(|indexes| &indexes[..indexes.len() - 1]);
    if let Some(last) = older.map(&mut touch).collect::<io::Result<Vec<_>>>()?.into_iter().max() {
        wait_for_tick(top, last);
    }
    siblings
        .values()
        .filter_map(|indexes| indexes.last())
        .try_for_each(|index| touch(index).map(drop))
}

/// Waits until the clock of a folder's file system is past this time. Before that, `cp -p` could
/// replace a copy by another one with the same modification time without a trace.
fn wait_for_tick(folder: &Path, time: FileTime) {
    let Ok(folder) = File::open(folder).map(OwnedFd::from) else { return };
    for _ in 0..TICK_MAX_MS {
        if !file_time(&folder).is_ok_and(|now| now <= time) {
            return;
        }
        #[expect(clippy::disallowed_methods, reason = "no event says that the clock has moved")]
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Sets the modification time of a copy in this folder: `now` if its entry has none. One that an
/// earlier task has left in its folder (`is_old`) usually has it already.
fn finish_entry(entry: &Entry, folder: &OwnedFd, now: i64, is_old: bool) -> io::Result<Made> {
    let (name, time) = (split(&entry.path).1, entry.modified.unwrap_or(now));
    let look = || statat(folder, name, AtFlags::SYMLINK_NOFOLLOW);
    let found = match is_old.then(look).transpose()? {
        Some(found) if modified(&found) == time => found,
        _ if entry.kind == Kind::Folder => look()?,
        _ => {
            utimensat(folder, name, &timestamps(time), AtFlags::SYMLINK_NOFOLLOW)?;
            look()?
        }
    };
    let (inode, changed) = Stamp::from(&found).version();
    Ok(Made { inode, changed, modified: modified(&found), size: found.st_size.cast_unsigned() })
}

/// What each entry of a manifest is when it is copied; `None` for links and empty folders.
fn copied(manifest: &Manifest) -> Vec<Option<Copied>> {
    // What is in each folder. A folder comes after that.
    let mut inside: HashMap<&[u8], Vec<u8>> = HashMap::new();
    let mut copied: Vec<Option<Copied>> = Vec::with_capacity(manifest.entries.len());
    for Entry { path, kind, .. } in manifest.entries.iter().rev() {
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
pub(super) fn copied_as(kind: &Kind) -> Option<Copied> {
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
    /// The files that come from earlier jobs.
    pub(crate) inherited: Arc<Inherited>,
    /// Whether the job has an `--out`, and so may resume from the files.
    pub(crate) has_results: bool,
}

/// Gives a new file, link or folder to the account of a task.
fn give(path: &Path, owner: &CopyOwner) -> io::Result<()> {
    let account = owner.account.as_ref();
    account.map_or(Ok(()), |account| lchown(path, Some(account.uid), Some(account.gid)))
}
