//! Compares edits with the project of a running task, and changes that project.
//!
//! The task may change any path at the same time, so no link is followed.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{fchown, lchown};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, Stat, fstat, mkdirat, readlinkat, renameat, statat, symlinkat,
    unlinkat, utimensat,
};
use rustix::io::Errno;
use serde_bytes::ByteBuf;

use super::decision::{Decision, Facts, Present};
use super::returned::Returned;
use super::staging::Staging;
use super::{git_index, version_of};
use crate::clock;
use crate::content::private_folders::PRIVATE;
use crate::content::{PrivateFolders, has_writer, hash, hash_file};
use crate::fs::below::{open_below, open_file_below};
use crate::fs::stamp::{SECOND, Stamp, is_folder, timestamps};
use crate::model::edits::{Applied, PAGE, Skipped, Version};
use crate::model::files::{ENTRIES_MAX, Entry, Kind, Manifest, split};
use crate::model::text::printable_bytes;
use crate::runtime::{Copies, Placed, WorkFolder, modified, remove_bytecode};

/// Most bytes of the job's files that are read for one request. The others count as different.
const COMPARED_MAX: u64 = 256 * 1024 * 1024;

/// Has the project of a task for itself, apart from the task. All methods block.
pub(super) struct Editor<'a> {
    task: &'a WorkFolder,
    pub(super) copies: Copies,
    placed: Placed,
    /// What is left of [`COMPARED_MAX`].
    may_read: u64,
    _lock: File,
}

/// One offered edit.
struct Edit<'a> {
    path: &'a ByteBuf,
    /// `None` if the user has deleted it.
    entry: Option<&'a Entry>,
    /// What the decision is based on.
    found: Option<Stat>,
    decision: Decision,
}

impl Edit<'_> {
    fn version(&self) -> Option<Version> {
        self.entry.map(|entry| version_of(&entry.kind))
    }

    /// `None` if it is no file.
    fn size(&self) -> Option<u64> {
        Some(self.entry?.kind.content()?.1)
    }
}

impl<'a> Editor<'a> {
    /// Takes the lock, and records the edits that a killed daemon has applied.
    pub(super) fn open(task: &'a WorkFolder) -> io::Result<Self> {
        let (copies, _lock) = Copies::load_for_edits(&task.path)?;
        let mut this = Self { task, copies, placed: Placed::new(), may_read: COMPARED_MAX, _lock };
        if this.copies.edits.pending.is_empty() {
            return Ok(this);
        }
        for (path, version) in std::mem::take(&mut this.copies.edits.pending) {
            let found = this.find(&path);
            let is_applied = match (version, &found) {
                (Some(version), Some(found)) if !this.copies.has_unchanged(&path, found) => {
                    this.content(&path, found) == Some(version.content())
                }
                _ => version.is_none() && found.is_none(),
            };
            if is_applied {
                this.placed.insert(path, version.zip(found));
            }
        }
        if !this.placed.is_empty() {
            this.note_time();
        }
        this.save()?;
        Ok(this)
    }

    /// The indexes of the entries whose contents are needed.
    pub(super) fn wanted(&mut self, offered: &Manifest) -> io::Result<Vec<u32>> {
        let edits = self.compare(offered)?;
        let needed =
            edits.iter().filter(|it| it.decision == Decision::Apply && it.size().is_some());
        let index = |edit: &Edit<'_>| {
            let index = offered.entries.binary_search_by(|entry| entry.path.cmp(edit.path));
            u32::try_from(index.ok()?).ok()
        };
        Ok(needed.filter_map(index).collect())
    }

    /// Applies the edits that the job's own changes allow.
    pub(super) fn apply(
        mut self,
        offered: &Manifest,
        private: &PrivateFolders,
        staging: &Staging,
    ) -> io::Result<Applied> {
        let (mut applied, mut accepted) = (Applied::default(), Vec::new());
        let (tag, mut has_news) = (self.copies.edits.tag, false);
        for edit in self.compare(offered)? {
            let skipped = match (edit.decision, edit.version(), edit.size()) {
                (Decision::Keep, Some(version), _) => {
                    let before = self.copies.edits.conflicts.insert(edit.path.clone(), version);
                    has_news |= before != Some(version);
                    Some(Skipped::Conflict)
                }
                (Decision::Record | Decision::Keep, version, _) => {
                    has_news |= self.copies.common_version(edit.path) != version;
                    self.copies.set_common(edit.path, version);
                    (edit.decision == Decision::Keep).then_some(Skipped::NotDeleted)
                }
                (_, _, Some(size)) if staging.too_large.contains(edit.path) => {
                    Some(Skipped::TooLarge(size))
                }
                (_, _, Some(_)) if !staging.file(edit.path).exists() => Some(Skipped::Changing),
                (Decision::Apply, version, _) => {
                    self.copies.edits.pending.insert(edit.path.clone(), version);
                    accepted.push(edit);
                    continue;
                }
            };
            applied.skipped.extend(skipped.map(|why| (edit.path.clone(), why)));
        }
        if has_news || !accepted.is_empty() {
            self.copies.save_edits(&self.task.path)?;
        }
        for edit in &accepted {
            let placed = self.place(edit, private, staging);
            let skipped = placed.unwrap_or_else(|error| Some(Skipped::Failed(error.to_string())));
            match (skipped, edit.version()) {
                (Some(why), _) => applied.skipped.push((edit.path.clone(), why)),
                (None, None) if edit.found.is_some_and(|it| !is_folder(&it)) => {
                    applied.deleted += 1;
                }
                (None, None | Some(Version::Folder)) => {}
                (None, Some(_)) => {
                    applied.written += 1;
                    applied.bytes += edit.size().unwrap_or(0);
                }
            }
        }
        if applied.written + applied.deleted > 0 {
            self.note_time();
        }
        if !accepted.is_empty() {
            self.save()?;
        }
        applied.skipped.truncate(PAGE);
        let edits = &self.copies.edits;
        Ok(Applied { tags: (tag, edits.tag), edited: edits.edited, ..applied })
    }

    fn note_time(&mut self) {
        let now = clock::wall();
        self.copies.edits.edited.get_or_insert((now, now)).1 = now;
    }

    fn save(&mut self) -> io::Result<()> {
        let edited = self.placed.keys().map(|path| path.as_slice()).collect();
        git_index::show_edits(&self.task.top.folder, self.task.owner, &self.copies, &edited);
        self.task.changes.forget_served(&self.placed)?;
        self.copies.add_edits(&std::mem::take(&mut self.placed));
        self.copies.edits.pending.clear();
        self.copies.save_edits(&self.task.path)
    }

    /// Decides for each path. Deletions come first, and what is in a folder before that folder.
    fn compare<'m>(&mut self, offered: &'m Manifest) -> io::Result<Vec<Edit<'m>>> {
        let new = offered.entries.iter().filter(|entry| !self.copies.has(&entry.path));
        if self.copies.count() + new.count() > 2 * ENTRIES_MAX {
            let why = "the job has too many files: leave some out with .gpuvineignore";
            return Err(io::Error::other(why));
        }
        let returned = Returned::of(self.task);
        let deleted = offered.removed.iter().rev().map(|path| (path, None));
        let mut edits = Vec::new();
        for (path, entry) in deleted.chain(offered.entries.iter().map(|it| (&it.path, Some(it)))) {
            if !self.copies.takes_edit(path) {
                continue;
            }
            let found = self.find(path);
            let facts = Facts {
                offered: entry.map(|entry| version_of(&entry.kind)),
                is_returned: entry.is_some_and(|entry| returned.has(entry)),
                common: self.copies.common_version(path),
                given: self.copies.given_version(path),
                refused: self.copies.edits.conflicts.get(path).copied(),
                present: found.map_or(Present::Nothing, |it| self.present(path, &it, entry)),
            };
            let decision = facts.decide();
            tracing::debug!(path = ?String::from_utf8_lossy(path), ?decision, ?facts, "received an edit");
            edits.push(Edit { path, entry, found, decision });
        }
        Ok(edits)
    }

    fn find(&self, path: &[u8]) -> Option<Stat> {
        let (above, name) = split(path);
        statat(open_below(&self.task.top.folder, above).ok()?, name, AtFlags::SYMLINK_NOFOLLOW).ok()
    }

    fn open_file(&self, path: &[u8]) -> Option<File> {
        let owner = self.task.owner.map(|(user, _)| user);
        Some(open_file_below(&self.task.top.folder, path, owner).ok()?.0)
    }

    fn is_being_written(&self, path: &[u8]) -> bool {
        self.open_file(path).is_some_and(|file| has_writer(&file))
    }

    fn present(&mut self, path: &[u8], found: &Stat, offered: Option<&Entry>) -> Present {
        if is_folder(found) {
            return Present::Folder;
        }
        if self.is_being_written(path) {
            return Present::Written(None);
        }
        if self.copies.has_unchanged(path, found) {
            return Present::Unchanged;
        }
        // `gpuvine cp` keeps the size and the time of a file that is too large to be compared.
        let is_copy = |entry: &&Entry| {
            entry.modified == Some(modified(found))
                && entry.kind.content().is_some_and(|it| it.1 == found.st_size.cast_unsigned())
        };
        let copied = offered.filter(is_copy).map(|entry| version_of(&entry.kind).content());
        Present::Written(offered.and_then(|_| self.content(path, found)).or(copied))
    }

    /// The [`Version::content`] of what the job has at a path, if that can be read.
    fn content(&mut self, path: &[u8], found: &Stat) -> Option<Version> {
        match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory => Some(Version::Folder),
            FileType::Symlink => {
                let (above, name) = split(path);
                let above = open_below(&self.task.top.folder, above).ok()?;
                Some(Version::Link(hash(readlinkat(above, name, Vec::new()).ok()?.as_bytes())))
            }
            _ => {
                let size = found.st_size.cast_unsigned();
                self.may_read = self.may_read.checked_sub(size)?;
                Some(Version::File(hash_file(self.open_file(path)?.take(size)).ok()?.0, 0))
            }
        }
    }

    /// Applies one edit, or says why not.
    fn place(
        &mut self,
        edit: &Edit<'_>,
        private: &PrivateFolders,
        staging: &Staging,
    ) -> io::Result<Option<Skipped>> {
        let (path, version) = (edit.path, edit.version());
        if version.is_none() && edit.found.is_none() {
            self.placed.insert(path.clone(), None);
            return Ok(None);
        }
        let (above, name) = split(path);
        let folder = self.make_folder(above, private)?;
        let new = edit.entry.filter(|entry| entry.kind != Kind::Folder);
        let staged = new.map(|entry| self.complete(entry, staging)).transpose()?;
        if edit.found.as_ref().is_some_and(is_folder) {
            // Python would import what is left of a package, instead of a module with its name.
            let _ = remove_bytecode(&open_below(&folder, name)?);
            match unlinkat(&folder, name, AtFlags::REMOVEDIR) {
                Err(Errno::NOTEMPTY) if version.is_some() => return Ok(Some(Skipped::Conflict)),
                Err(Errno::NOTEMPTY) => {
                    self.copies.set_common(path, None);
                    return Ok(None);
                }
                removed => removed?,
            }
        } else if self.is_being_written(path)
            || self.find(path).as_ref().map(Stamp::from) != edit.found.as_ref().map(Stamp::from)
        {
            return Ok(Some(Skipped::Changing));
        } else if edit.found.is_some() && staged.is_none() {
            unlinkat(&folder, name, AtFlags::empty())?;
        }
        match (version, staged) {
            (None, _) => _ = self.placed.insert(path.clone(), None),
            (Some(_), None) => _ = self.make_folder(path, private)?,
            (Some(version), Some(staged)) => {
                renameat(CWD, staging.file(path), &folder, name)?;
                // The renaming has changed its stamp, but the job may have written to it already.
                let is_same =
                    |it: &Stat| it.st_ino == staged.st_ino && modified(it) == modified(&staged);
                let found = self.find(path).filter(is_same).unwrap_or(staged);
                self.placed.insert(path.clone(), Some((version, found)));
            }
        }
        Ok(None)
    }

    /// Makes a staged file or link ready for its place. Its time is not earlier than its arrival,
    /// because `make` would otherwise miss an edit that is older than the job's last build.
    fn complete(&self, entry: &Entry, staging: &Staging) -> io::Result<Stat> {
        let file = staging.file(&entry.path);
        if let Kind::Link(target) = &entry.kind {
            symlinkat(target.as_slice(), CWD, &file)?;
        }
        if let Some((user, group)) = self.task.owner {
            lchown(&file, Some(user), Some(group))?;
        }
        let now = clock::wall().0.cast_signed().saturating_mul(SECOND / 1_000);
        let time = timestamps(entry.modified.map_or(now, |time| time.max(now)));
        utimensat(CWD, &file, &time, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(statat(CWD, &file, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Opens a folder of the project, and creates what is missing on the way.
    fn make_folder(&mut self, path: &[u8], private: &PrivateFolders) -> io::Result<OwnedFd> {
        let (mut folder, mut end) = (self.task.top.folder.try_clone()?, 0);
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            end += name.len() + usize::from(end > 0);
            let mode = if private.has(&path[..end]) { PRIVATE } else { Mode::from_raw_mode(0o777) };
            let is_new = match mkdirat(&folder, name, mode) {
                Err(Errno::EXIST) => false,
                made => made.map(|()| true)?,
            };
            folder = open_below(&folder, name).map_err(|error| explain(&path[..end], error))?;
            if is_new {
                if let Some((user, group)) = self.task.owner {
                    fchown(&folder, Some(user), Some(group))?;
                }
                let placed = Some((Version::Folder, fstat(&folder)?));
                self.placed.insert(path[..end].to_vec().into(), placed);
            }
        }
        Ok(folder)
    }
}

/// Says why a folder of the project cannot be opened.
fn explain(folder: &[u8], error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::NotADirectory {
        return error;
    }
    let folder = printable_bytes(folder);
    io::Error::other(format!("the job's {folder} is not a directory; rename it there or here"))
}
