//! Removes the copies of a job's files that its task has not changed, once the task has ended.
//!
//! Otherwise each task would keep a copy of the whole project. The next task of the user can take
//! them instead ([`spare_copies`](super::spare_copies)). A copy counts as unchanged if it is
//! still the same file at the same place, and was not changed after it was made. A program can set
//! the modification time of a file back, as `cp -p` does, but not the time of its last change.
//!
//! If a task has changed a link or the file behind it, both stay: a link in the results of a job
//! travels as its file.

mod edits;
mod survey;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, Dir, FileType, Stat, statat, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use self::edits::Edits;
pub(crate) use self::edits::Placed;
use super::change_records::ChangeRecord;
use super::spare_copies::{Collecting, Spare};
use super::task_folders::{GIVEN, START, WORK, remove};
use super::task_state::{load_if_there, save};
use crate::best_effort;
use crate::clock;
use crate::fs::below::{Top, open_below};
use crate::fs::stamp::{SECOND, Stamp, is_folder};
use crate::model::files::{BYTECODE, FileHash, Manifest, database_of, is_in_or_at, split};
use crate::model::folder::resolve;

/// Where the copies are, in the private folder of the task.
pub(crate) const PROJECT: &str = "project";

/// The contents that a task was given at some paths, or [`NO_FILE`]. The user's file with that
/// content may be replaced, whenever it was written.
pub(crate) type Replaced = BTreeMap<ByteBuf, FileHash>;
pub(crate) const NO_FILE: FileHash = FileHash([0; 32]);

/// What tells git about the project. Changes to it are no results.
pub(crate) const GIT: &[u8] = b".git";

/// In lists of earlier versions, copies have fewer nanoseconds in their modification time.
const NUMBERS: i64 = 1_000_000;

/// Copies of a job's files, for a task that will be started.
#[derive(Debug)]
pub(crate) struct Project {
    /// A folder with the copies, on the same file system as the folders of tasks.
    pub(crate) folder: PathBuf,
    /// What is in it.
    pub(crate) copies: Copies,
    /// Where the task starts in it.
    pub(crate) start: ByteBuf,
    /// The path at which the task may see it, if that is not where it is on the disk.
    pub(crate) seen_at: ByteBuf,
}

/// What the file [`START`] says: see [`Project`].
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Start {
    In(ByteBuf, ByteBuf),
    /// As earlier versions write it.
    Only(ByteBuf),
}

impl Start {
    /// Where the task with this folder has started in its project, and the path at which it may
    /// have seen the project. `None` if it has none.
    pub(crate) fn load(folder: &Path) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let (start, seen_at) = match load_if_there(&folder.join(START))? {
            Some(Self::In(start, seen_at)) => (start, seen_at),
            Some(Self::Only(start)) => (start, ByteBuf::new()),
            None => return Ok(None),
        };
        Ok(resolve(b"", &start).map(|start| (start, seen_at.into_vec())))
    }
}

/// What a task was given at one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Given {
    /// A file or link with this modification time.
    Copy(i64),
    Folder,
    /// A file or link of an earlier attempt. It counts as changed: it is a result of this one, too.
    Carried,
}

/// Which files a task was given.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Copies {
    /// In lists of earlier versions: the modification time of all files and links, in seconds.
    time: i64,
    /// In those lists: whether the nanoseconds of that time are the index of the entry.
    #[serde(default)]
    numbered: bool,
    /// When the last of them was made, by the clock of the file system: seconds and nanoseconds.
    /// Earlier versions do not say it.
    #[serde(default)]
    made: Option<(i64, i64)>,
    /// Their paths and inode numbers. Folders come before what is in them.
    entries: Vec<(ByteBuf, u64)>,
    /// Set if unchanged copies are kept for the next task.
    #[serde(default)]
    pub(crate) spare: Option<Spare>,
    /// What each entry is. Empty in lists of earlier versions.
    #[serde(default)]
    given: Vec<Given>,
    /// The paths that earlier attempts have deleted, and the deleted files of inferred data.
    #[serde(default)]
    pub(crate) removed_before: Vec<ByteBuf>,
    /// The folders that earlier attempts have made. They are results, even if they are empty.
    #[serde(default)]
    pub(crate) made_before: BTreeSet<ByteBuf>,
    /// Copies are not flushed, so after another boot a missing one may not have been deleted.
    #[serde(default)]
    boot: String,
    #[serde(default)]
    pub(super) is_flushed: bool,
    /// What the first attempt was given where earlier attempts have left something else.
    #[serde(default)]
    pub(crate) replaced_before: Replaced,
    /// The places of shared paths. Those come home by themselves.
    #[serde(default)]
    pub(crate) shared: Vec<ByteBuf>,
    /// The place that stands for the user's virtual environment. Nothing in it is a result.
    #[serde(default)]
    pub(crate) environment: Option<ByteBuf>,
    #[serde(default)]
    pub(crate) edits: Edits,
    /// All files at the start. They are stored in [`GIVEN`].
    #[serde(skip)]
    pub(crate) at_start: Option<Arc<Manifest>>,
}

impl Project {
    /// The folder with the copies, once they are in the private folder of a task.
    pub(crate) fn place(work: &Path) -> PathBuf {
        work.join(PROJECT)
    }

    /// Moves the copies into the folder of a task.
    pub(crate) fn move_into(&self, folder: &Path) -> io::Result<()> {
        ChangeRecord::Copies.save(folder, &self.copies)?;
        if let Some(given) = &self.copies.at_start {
            save(&folder.join(GIVEN), &**given)?;
        }
        save(&folder.join(START), &Start::In(self.start.clone(), self.seen_at.clone()))?;
        fs::rename(&self.folder, Self::place(&folder.join(WORK)))
    }
}

impl Copies {
    /// `entries` are paths with inode numbers; the last one was changed at the time `made`.
    pub(crate) fn new(entries: Vec<(ByteBuf, u64)>, given: Vec<Given>, made: (i64, i64)) -> Self {
        Self { entries, given, made: Some(made), boot: clock::boot(), ..Self::default() }
    }

    /// The list of the copies in the folder of a task. `None` if it was given none, or if those
    /// that it has not changed were removed.
    pub(crate) fn load(folder: &Path) -> io::Result<Option<Self>> {
        match ChangeRecord::Copies.load(folder)? {
            None => ChangeRecord::CollectedCopies.load(folder),
            copies => Ok(copies),
        }
    }

    /// Lets a file count as a result, so that the backups of the job have it.
    pub(crate) fn count_as_result(&mut self, path: &[u8]) {
        let given = self.index(path).and_then(|index| self.given.get_mut(index));
        if let Some(given @ Given::Copy(_)) = given {
            *given = Given::Carried;
        }
    }

    fn index(&self, path: &[u8]) -> Option<usize> {
        // Ordered as in the manifest.
        self.entries.binary_search_by(|(known, _)| known.as_slice().cmp(path)).ok()
    }

    /// The paths that the task was given and that can become results.
    pub(super) fn paths(&self) -> impl Iterator<Item = &ByteBuf> {
        let paths = self.entries.iter().map(|(path, _)| path).chain(&self.removed_before);
        paths.filter(|path| !is_in_or_at(path, GIT) && !self.is_aside(path))
    }

    /// The folders in which the task was given a `.git`.
    pub(super) fn repositories(&self) -> impl Iterator<Item = &[u8]> {
        let paths = self.entries.iter().map(|(path, _)| split(path));
        paths.filter_map(|(above, name)| (name == GIT).then_some(above))
    }

    /// Whether the task was given something with this path.
    pub(crate) fn has(&self, path: &[u8]) -> bool {
        self.index(path).is_some() || self.is_aside(path)
    }

    /// Whether a file or link is a copy that the task has not changed.
    pub(crate) fn has_unchanged(&self, path: &[u8], found: &Stat) -> bool {
        self.is_aside(path) || self.index(path).is_some_and(|index| self.is_unchanged(index, found))
    }

    /// Whether a path belongs to a shared path or to the virtual environment.
    pub(super) fn is_aside(&self, path: &[u8]) -> bool {
        self.shared.iter().chain(&self.environment).any(|place| is_in_or_at(path, place))
            || self.shared.iter().any(|shared| database_of(path) == Some(shared.as_slice()))
    }

    /// What the job was given at this path.
    pub(super) fn content_at(&self, path: &ByteBuf) -> Option<FileHash> {
        // It may have got the edit or not, so no file of the user is replaced.
        if self.edits.pending.contains_key(path) {
            return None;
        }
        self.replaced_before.get(path).copied().or_else(|| {
            let copied = self.spare.as_ref()?.copied.get(self.index(path)?)?;
            Some(copied.map_or(NO_FILE, |(content, _)| content))
        })
    }

    /// Whether the copy with this index was not changed.
    fn is_unchanged(&self, index: usize, found: &Stat) -> bool {
        let changed = Stamp::from(found).changed_at();
        let number = found.st_mtime_nsec as i64;
        let has_its_time = match self.given.get(index) {
            Some(given) => *given == Given::Copy(modified(found)),
            None if self.numbered => found.st_mtime == self.time && number == index as i64,
            None => found.st_mtime == self.time && number < NUMBERS,
        };
        let Some((path, inode)) = self.entries.get(index) else { return false };
        let made = self.edits.written.get(path).copied().or(self.made);
        has_its_time && *inode == found.st_ino && made.is_none_or(|made| changed <= made)
    }

    /// The paths that the job has deleted, of those that are `asked`. A file that has become a
    /// folder counts, and so does the opposite.
    pub(super) fn removed(
        &self,
        top: &OwnedFd,
        asked: impl Fn(usize, &[u8]) -> bool,
    ) -> Vec<ByteBuf> {
        let is_gone = |path: &[u8], given: Given| {
            let (above, name) = split(path);
            let found = open_below(top, above)
                .and_then(|above| Ok(statat(above, name, AtFlags::SYMLINK_NOFOLLOW)?));
            match found {
                Ok(found) => is_folder(&found) != (given == Given::Folder),
                Err(error) => matches!(error.kind(), NotFound | NotADirectory),
            }
        };
        let mut removed: Vec<ByteBuf> = self.removed_before.clone();
        removed.retain(|path| match self.index(path).and_then(|index| self.given.get(index)) {
            // An earlier attempt has put a folder in the place of a file, or the opposite.
            Some(given) => !is_gone(path, *given),
            None => !self.has(path) && is_gone(path, Given::Carried),
        });
        if self.is_flushed || self.boot == clock::boot() {
            let given = self.entries.iter().zip(&self.given).enumerate();
            let gone = given.filter(|(index, ((path, _), given))| {
                let counts = !is_in_or_at(path, GIT) && !self.is_aside(path);
                counts && asked(*index, path) && is_gone(path, **given)
            });
            removed.extend(gone.map(|(_, ((path, _), _))| path.clone()));
        }
        removed
    }

    /// Removes the unchanged copies from a folder, or keeps them for the next task, and removes the
    /// folders that are empty then. Not those that are `linked`.
    ///
    /// To move each file would take longer than most tasks. So a folder in which nothing has
    /// changed is kept as a whole.
    fn remove_from(
        &self,
        top: &OwnedFd,
        linked: &BTreeSet<Vec<u8>>,
        spare: Option<&Collecting<'_>>,
    ) -> Replaced {
        let mut is_replaced: Vec<bool> = self.given.iter().map(|it| *it != Given::Folder).collect();
        let mut sizes: HashMap<&[u8], usize> = HashMap::new();
        for (path, _) in &self.entries {
            *sizes.entry(split(path).0).or_default() += 1;
        }
        // What has not changed in each folder. A folder comes after what is in it.
        let mut unchanged: HashMap<&[u8], Vec<usize>> = HashMap::new();
        let mut open: Option<(&[u8], OwnedFd)> = None;
        for (index, (path, inode)) in self.entries.iter().enumerate().rev() {
            if linked.contains(path.as_slice()) {
                continue;
            }
            let (parent, name) = split(path);
            if open.as_ref().is_none_or(|(path, _)| *path != parent) {
                open = open_below(top, parent).ok().map(|folder| (parent, folder));
            }
            let Some((_, above)) = &open else { continue };
            let Ok(found) = statat(above, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
            let is_unchanged = match FileType::from_raw_mode(found.st_mode) {
                FileType::Directory
                    if self.given.get(index).is_some_and(|it| *it != Given::Folder) =>
                {
                    false
                }
                FileType::Directory => {
                    let inside = unchanged.remove(path.as_slice()).unwrap_or_default();
                    let Ok(folder) = open_below(above, name) else { continue };
                    let _ = remove_bytecode(&folder);
                    let is_whole = found.st_ino == *inode
                        && spare.is_some_and(|spare| spare.takes_folder(index))
                        && sizes.get(path.as_slice()) == Some(&inside.len())
                        && count(&folder).is_ok_and(|count| count == inside.len());
                    if !is_whole {
                        self.clear(&folder, &inside, spare);
                    }
                    if !is_whole && !self.made_before.contains(path) {
                        let _ = unlinkat(above, name, AtFlags::REMOVEDIR);
                    }
                    is_whole
                }
                _ if !self.is_unchanged(index, &found) => false,
                // Another name of the file may be a result. An edit may have put the file into a
                // folder of the task's own, which is not cleared.
                _ if found.st_nlink > 1 || self.is_edit_in_new_folder(path) => {
                    best_effort::unlink(above, name);
                    false
                }
                _ => true,
            };
            if is_unchanged {
                unchanged.entry(parent).or_default().push(index);
                is_replaced.get_mut(index).into_iter().for_each(|it| *it = false);
            }
        }
        let _ = remove_bytecode(top);
        self.clear(top, &unchanged.remove(&b""[..]).unwrap_or_default(), spare);
        let changed = self.entries.iter().zip(is_replaced).filter(|it| it.1).map(|(it, _)| &it.0);
        let paths = changed.filter(|it| !is_in_or_at(it, GIT)).chain(&self.removed_before);
        let paths = paths.chain(self.replaced_before.keys().filter(|path| !self.has(path)));
        paths.filter_map(|path| Some((path.clone(), self.content_at(path)?))).collect()
    }

    /// Removes these unchanged copies from their folder, or keeps them for the next task. What
    /// cannot be removed stays.
    fn clear(&self, folder: &OwnedFd, unchanged: &[usize], spare: Option<&Collecting<'_>>) {
        for index in unchanged {
            let Some((path, _)) = self.entries.get(*index) else { continue };
            let name = split(path).1;
            if spare.is_some_and(|spare| spare.keep(*index, folder, name)) {
                continue;
            }
            remove_below(folder, name);
        }
    }
}

/// How many entries a folder has.
fn count(folder: &OwnedFd) -> io::Result<usize> {
    let mut count = 0;
    for entry in Dir::read_from(folder)? {
        count += usize::from(!matches!(entry?.file_name().to_bytes(), b"." | b".."));
    }
    Ok(count)
}

/// The modification time of a file, in nanoseconds since 1970.
pub(crate) const fn modified(found: &Stat) -> i64 {
    found.st_mtime.saturating_mul(SECOND).saturating_add(found.st_mtime_nsec as i64)
}

/// Removes the copies that an ended task has not changed, and the folders that are empty then.
/// Symbolic links that the task has put in the place of folders are not followed.
pub(crate) fn remove_unchanged(folder: &Path) -> io::Result<()> {
    let no_edits = Copies::pause_changes(folder);
    let Some(copies) = Copies::load(folder)? else { return Ok(()) };
    let list = ChangeRecord::Copies.path(folder);
    let collected = ChangeRecord::CollectedCopies.path(folder);
    let is_first_try = list.exists();
    let work = open_below(&File::open(folder)?.into(), WORK.as_bytes())?;
    // If a folder is missing, the task has moved it or removed it.
    let Ok(top) = open_below(&work, PROJECT.as_bytes()) else {
        return fs::remove_file(if is_first_try { list } else { collected });
    };
    let (_, seen_at) = Start::load(folder).unwrap_or_default().unwrap_or_default();
    if let Some((above, name)) = copies.environment.as_ref().map(|path| split(path)) {
        open_below(&top, above).iter().for_each(|above| remove_below(above, name));
    }
    let project = Top { folder: top, seen_at };
    let survey = copies.survey(&project);
    let top = project.folder;
    let mut has_removed = false;
    if is_first_try {
        let removed = copies.removed(&top, |index, _| !survey.present.contains(&index));
        has_removed = !removed.is_empty();
        if has_removed {
            ChangeRecord::Removed.save_flushed(folder, &removed)?;
        }
        fs::rename(list, &collected)?;
    }
    // Without that list, no edit is accepted.
    drop(no_edits);
    let task = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    // Without them, the next task gets new copies.
    let spare = copies.spare.as_ref().and_then(|spare| Collecting::begin(spare, task).ok());
    // A copy gets a new time of change when it is moved, so a reader would take it for a result.
    let no_readers = Copies::pause_readers(folder);
    let replaced = copies.remove_from(&top, &survey.linked, spare.as_ref());
    drop(no_readers);
    if !replaced.is_empty() {
        // Without the list, results get other names where they would replace a newer file.
        let saved = ChangeRecord::Replaced.save_flushed(folder, &replaced);
        best_effort::log("record the changes of", folder, saved);
    }
    spare.map_or(Ok(()), Collecting::finish)?;
    // `git status` rewrites the index. New commits are in a bundle (`commits.rs`).
    for above in copies.repositories() {
        open_below(&top, above).iter().for_each(|above| remove_below(above, GIT));
    }
    if !has_removed {
        let _ = unlinkat(&work, PROJECT, AtFlags::REMOVEDIR);
    }
    fs::remove_file(collected)
}

/// Removes a file or folder with all that is in it. What cannot be removed stays.
pub(super) fn remove_below(folder: &OwnedFd, name: &[u8]) {
    if unlinkat(folder, name, AtFlags::empty()).is_err_and(|error| error != Errno::NOENT) {
        // Not by its own path, in which a task may have put a link meanwhile.
        let folder = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
        best_effort::remove_with(&folder.join(OsStr::from_bytes(name)), remove);
    }
}

/// Removes what Python has compiled in a folder. It would keep the folders of most jobs.
pub(crate) fn remove_bytecode(folder: &OwnedFd) -> io::Result<()> {
    let compiled = open_below(folder, BYTECODE.as_bytes())?;
    for entry in Dir::read_from(&compiled)? {
        let entry = entry?;
        if entry.file_name().to_bytes().ends_with(b".pyc") {
            unlinkat(&compiled, entry.file_name(), AtFlags::empty())?;
        }
    }
    Ok(unlinkat(folder, BYTECODE, AtFlags::REMOVEDIR)?)
}

#[cfg(test)]
mod tests;
