//! The results that a job has written here, and the removal of those that it has deleted. It may
//! replace and remove them, unless its user has changed them since.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, chownat, statat, unlinkat};
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use super::{Destination, State, content_of, permissions, set_time};
use crate::content::checkpoint::letters;
use crate::content::collect::may_be_needed;
use crate::fs::stamp::{FileTime, Stamp};
use crate::model::cbor;
use crate::model::files::{Entry, Kind, Manifest, database_of, join, split};
use crate::results::scope::Scope;
use crate::runtime::modified;

/// One of these files, as it was written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Own {
    /// Its path in the job. It may have another name here.
    pub(super) path: ByteBuf,
    pub(super) stamp: (u64, FileTime),
    pub(super) kind: Kind,
    pub(super) attempt: u64,
}

impl State {
    /// The file with this path here was written, or is not one of the job any more.
    pub(super) fn set_own(&mut self, here: &[u8], own: Option<Own>) {
        if let Some(journal) = &mut self.journal {
            // Without the entry, the next version gets another name, and nothing is lost.
            let _ = journal.write_all(&cbor::encode(&(Bytes::new(here), &own)));
        }
        if let Some(own) = own {
            self.arrived.insert(own.path.to_vec(), own.kind.content().map_or(0, |(_, size)| size));
            self.own.insert(here.into(), own);
        } else if let Some(gone) = self.own.remove(here) {
            self.arrived.remove(gone.path.as_slice());
        }
    }
}

impl Destination {
    /// Continues where another process has stopped that had this journal, and adds to it. The file
    /// must be open for appending. Blocks while that process is still there.
    pub(crate) fn continue_with(&self, mut journal: File) -> io::Result<()> {
        journal.lock()?;
        let mut bytes = Vec::new();
        journal.read_to_end(&mut bytes)?;
        let (mut state, mut rest) = (self.state.lock(), bytes.as_slice());
        while let Ok((here, own)) = cbor::next::<(ByteBuf, _)>(&mut rest) {
            state.set_own(&here, own);
        }
        let entry = |(here, own): (&Vec<u8>, _)| cbor::encode(&(Bytes::new(here), own));
        let latest: Vec<u8> = state.own.iter().flat_map(entry).collect();
        // Without entries that were replaced, or one that is not complete.
        if latest.len() != bytes.len() {
            journal.set_len(0)?;
            journal.write_all(&latest)?;
        }
        state.journal = Some(journal);
        Ok(())
    }

    /// Whether this pass has to look at an entry. An early transfer skips what has arrived before.
    pub(super) fn is_due(&self, entry @ Entry { path, kind, .. }: &Entry) -> bool {
        let has_arrived = self.guard.as_ref().is_some_and(|guard| guard.is_early)
            && self.state.lock().own.get(path.as_slice()).is_some_and(|own| own.kind == *kind);
        !has_arrived
            && !self.postponed.contains(path)
            && !self.is_superseded(path)
            && self.admits(entry)
    }

    /// An entry is here already: with this name, or in a file that the job may not change.
    pub(super) fn confirm(
        &self,
        folder: &OwnedFd,
        path: &[u8],
        name: Option<&[u8]>,
        entry: &Entry,
    ) -> io::Result<()> {
        if self.guard.as_ref().is_none_or(|guard| guard.is_early) {
            return Ok(());
        }
        let here = name.map_or_else(|| path.to_vec(), |name| join(split(path).0, name));
        let is_own = self.is_own(&here);
        let has_time = |name: &&[u8]| {
            let found = statat(folder, *name, AtFlags::SYMLINK_NOFOLLOW);
            entry.modified.is_none() || found.ok().map(|found| modified(&found)) == entry.modified
        };
        if let Some(name) =
            name.filter(|name| permissions::update(folder, name, &entry.kind) || !has_time(name))
        {
            set_time(folder, name, entry);
            if is_own {
                return self.note(folder, name, path, &entry.kind);
            }
        }
        // A file of the user that the job has only written again stays the user's.
        let was_given =
            content_of(&entry.kind).is_some_and(|content| self.given(&here).contains(&content.0));
        if !is_own && (!was_given || self.indexed(&here).is_some()) {
            // This sets only the time of the last change. So another job that has brought the file
            // does not remove it.
            let _ = chownat(folder, split(&here).1, None, None, AtFlags::SYMLINK_NOFOLLOW);
            if name.is_some() || !self.state.lock().conflicts.contains_key(path) {
                let stamp = self.look(&here).map(|found| Stamp::from(&found).version());
                self.set_common(&here, content_of(&entry.kind), stamp);
            }
        }
        Ok(())
    }

    /// Removes files that have become folders, or whose folders have become files.
    pub(super) fn make_way(&self, manifest: &Manifest) {
        if self.scope() == Scope::Plain {
            return;
        }
        let is_file = |path: &[u8]| manifest.find(path).is_some_and(|it| it.kind != Kind::Folder);
        let is_in_file =
            |path: &[u8]| (0..path.len()).any(|end| path[end] == b'/' && is_file(&path[..end]));
        let mut files = self.created(|own| manifest.has_folder(&own.path) || is_in_file(&own.path));
        let has_other_kind = |path: &[u8]| {
            let (above, name) = split(path);
            let folder = self.folder(above, false).ok();
            let found = folder.and_then(|it| statat(it, name, AtFlags::SYMLINK_NOFOLLOW).ok());
            let is_folder = found.map(|it| FileType::from_raw_mode(it.st_mode).is_dir());
            manifest.find(path).is_some() && is_folder == Some(is_file(path))
        };
        let removed = manifest.removed.iter().filter(|it| has_other_kind(it) || is_in_file(it));
        files.extend(removed.map(|path| path.to_vec()));
        self.remove_each(&files, manifest);
    }

    pub(super) fn is_own(&self, here: &[u8]) -> bool {
        self.state.lock().own.contains_key(here)
    }

    /// What the job has written at this path here.
    pub(crate) fn own_kind(&self, here: &[u8]) -> Option<Kind> {
        self.state.lock().own.get(here).map(|own| own.kind.clone())
    }

    /// Some of the files that the job has written here.
    fn created(&self, is_meant: impl Fn(&Own) -> bool) -> BTreeSet<Vec<u8>> {
        let state = self.state.lock();
        let meant = state.own.iter().filter(|(_, own)| is_meant(own));
        meant.map(|(here, _)| here.clone()).collect()
    }

    /// What the job has deleted: the files that it was given or that this attempt has written here,
    /// and that the last transfer has neither had nor left out. Unless the job has succeeded, a
    /// file that it was given counts only if it has a successor.
    pub(crate) fn deleted(
        &self,
        attempt: u64,
        has_succeeded: bool,
        left_out: &[(ByteBuf, String)],
    ) -> BTreeSet<Vec<u8>> {
        let latest = Arc::clone(&self.state.lock().latest);
        let is_gone = |path: &[u8]| latest.find(path).is_none() && !may_be_needed(path, left_out);
        let mut deleted = self.created(|own| own.attempt == attempt && is_gone(&own.path));
        let series: BTreeSet<Vec<u8>> = latest.entries.iter().map(|it| letters(&it.path)).collect();
        let removed: BTreeSet<&[u8]> = latest.removed.iter().map(|it| it.as_slice()).collect();
        let has_successor = |path: &[u8]| {
            // The files of a checkpoint may have random names, so its folder decides for them.
            let folders = std::iter::successors(Some(split(path).0), |it| Some(split(it).0));
            let mut gone = folders.take_while(|folder| removed.contains(folder));
            series.contains(&letters(database_of(path).unwrap_or(path)))
                || gone.any(|folder| series.contains(&letters(folder)))
        };
        let counts = |path: &[u8]| is_gone(path) && (has_succeeded || has_successor(path));
        for path in &latest.removed {
            match counts(path) {
                true => deleted.insert(path.to_vec()),
                false => deleted.remove(path.as_slice()),
            };
        }
        deleted
    }

    /// Whether a path has an earlier download of this job whose successor has arrived, as `step-9`
    /// is that of `step-8`.
    pub(crate) fn is_rotated(&self) -> impl Fn(&[u8]) -> bool {
        let (latest, left) = self.latest();
        let arrived =
            latest.entries.iter().filter(|entry| !left.contains_key(entry.path.as_slice()));
        let series: BTreeSet<Vec<u8>> = arrived.map(|entry| letters(&entry.path)).collect();
        move |path| self.is_own(path) && series.contains(&letters(path))
    }

    /// What successful commands have deleted, in a folder in which others may have failed.
    pub(crate) fn confirmed_deletions(&self, left_out: &[(ByteBuf, String)]) -> BTreeSet<Vec<u8>> {
        let state = self.state.lock();
        let counts = |path: &&ByteBuf| {
            state.appendix.confirmed_deletions.contains(*path)
                && state.latest.find(path).is_none()
                && !may_be_needed(path, left_out)
        };
        state.latest.removed.iter().filter(counts).map(|path| path.to_vec()).collect()
    }

    /// Whether the last transfer had a file.
    pub(crate) fn has_got_files(&self) -> bool {
        self.state.lock().latest.entries.iter().any(|entry| entry.kind.content().is_some())
    }

    /// Removes some of these, once the newer ones are on the disk. Blocks.
    pub(crate) fn remove_all(&self, deleted: &BTreeSet<Vec<u8>>) -> io::Result<()> {
        let latest = Arc::clone(&self.state.lock().latest);
        self.sync()?;
        self.remove_each(deleted, &latest);
        self.set_folder_times(&latest);
        self.check_busy()
    }

    fn remove_each(&self, files: &BTreeSet<Vec<u8>>, manifest: &Manifest) {
        // What is in a folder comes before the folder.
        for here in files.iter().rev().filter(|_| self.guard.is_some()) {
            if self.is_superseded(here) || !self.admits_deletion(here) {
                continue;
            }
            // What cannot be removed stays, such as a folder with other files.
            let _ = self.remove(here, manifest);
            self.state.lock().set_own(here, None);
            if self.look(here).is_none() {
                self.set_common(here, None, None);
            }
        }
    }

    /// Removes a file unless it is protected, or an empty folder, and the folders above it that are
    /// empty then.
    fn remove(&self, path: &[u8], manifest: &Manifest) -> io::Result<()> {
        let (mut above, mut name) = split(path);
        let folder = self.folder(above, false)?;
        // A log that is still there may have changes of the user, which this moves to its database.
        if super::exists(&folder, name) && self.is_busy(&folder, path) {
            return Ok(());
        }
        let found = statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory if manifest.has_folder(path) => {}
            FileType::Directory => {
                self.remove_all_begun(&self.folder(path, false)?);
                unlinkat(&folder, name, AtFlags::REMOVEDIR)?;
            }
            // It leads to the disk that the user has chosen for the results.
            FileType::Symlink if self.selection.names(path) => {}
            _ if !self.may_delete(path, &found) => {}
            _ => {
                unlinkat(&folder, name, AtFlags::empty())?;
                let mut state = self.state.lock();
                state.deleted += usize::from(!state.own.contains_key(path));
            }
        }
        // The job was given the folders of such a file, and names them if it has deleted them.
        let is_given_folder = FileType::from_raw_mode(found.st_mode).is_dir() && !self.is_own(path);
        let was_given =
            is_given_folder || self.state.lock().appendix.replaced.contains_key(Bytes::new(path));
        while !was_given && !manifest.has_folder(above) && !self.selection.names(above) {
            (above, name) = split(above);
            unlinkat(self.folder(above, false)?, name, AtFlags::REMOVEDIR)?;
        }
        Ok(())
    }
}
