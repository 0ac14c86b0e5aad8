//! Finds files in a folder that an untrusted program may change at the same time, and makes a
//! manifest of them.
//!
//! Links are sent as links and never followed. Devices, sockets and pipes stay, and so do names
//! that could do harm elsewhere.

mod backup;
mod read;
mod together;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::sync::Arc;

use rustix::fs::{FileType, Stat, readlinkat};
use serde_bytes::ByteBuf;

use super::Appendix;
use super::checkpoint::letters;
use super::private_folders::PrivateFolders;
use super::selection::{Selection, bad_name};
use super::whole::{Writers, is_new_checkpoint};
use crate::fs::below::{Top, open_file_below};
use crate::fs::stamp::{UNFINISHED, is_folder};
use crate::fs::walk::{Visited, Walk};
use crate::model::compat::reasons::Omission;
use crate::model::files::{
    ENTRIES_MAX, Entry, FileHash, Kind, MANIFEST_MAX, ManifestError, is_in_or_at, join, split,
};
use crate::model::folder::resolve;
use crate::runtime::{Change, TaskChanges, WorkFolder, modified};

/// Most files and folders that are looked at.
const SEEN_MAX: usize = 1_000_000;

/// Most bytes of all paths. More would not fit into a manifest.
const PATHS_MAX: usize = MANIFEST_MAX as usize;

/// How many of the files that cannot be sent are named.
pub(crate) const LEFT_OUT_MAX: usize = 10;

/// Why a device, a socket or a pipe is not sent. All versions use these words.
pub(crate) const NOT_A_FILE: &str = "not a file";

/// A folder whose files are wanted.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) top: Top,
    /// If set, files of other users are left out, see [`open_file_below`].
    pub(crate) owner: Option<u32>,
    /// Whether links to files that are not meant are sent as these files, because links to them
    /// would lead nowhere. Only for folders that have nothing else of their users.
    pub(crate) follows: bool,
    /// If set, only what a task has written is found. `top` has this path in the task's folder.
    pub(crate) changes: Option<(Arc<TaskChanges>, Vec<u8>)>,
    pub(crate) writers: Writers,
}

/// The files that were found.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    /// Their sizes are known, but not their contents.
    files: BTreeMap<Vec<u8>, Entry>,
    pub(crate) bytes: u64,
    /// The modification times of the folders that were searched.
    folders: BTreeMap<Vec<u8>, i64>,
    private_folders: PrivateFolders,
    /// The folders that are sent only when all files in them are whole.
    checkpoints: Vec<Vec<u8>>,
    /// When the last of the files was changed, in seconds since 1970.
    last_change: i64,
    /// The first files that cannot be sent, and why.
    left_out: Vec<(ByteBuf, String)>,
    /// The same for links.
    links: Vec<(ByteBuf, String)>,
    /// Links that a pattern names, and the files that are sent in their place.
    aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Files that are sent from here, because their paths may lead to other versions soon.
    kept: BTreeMap<Vec<u8>, File>,
    /// See [`Manifest::removed`](crate::model::files::Manifest::removed).
    removed: Vec<ByteBuf>,
    /// See [`Manifest::growing`](crate::model::files::Manifest::growing).
    growing: Vec<ByteBuf>,
    /// Whether [`Source::read_backup`] reads the files.
    is_backup: bool,
    /// Files that need not be read for their hashes.
    pub(crate) known: BTreeMap<ByteBuf, FileHash>,
    pub(crate) appendix: Option<Appendix>,
}

/// Why files cannot be collected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CollectError {
    #[error("there are too many files: name a smaller directory")]
    TooMany,
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Source {
    /// All files of a folder in which nothing is being written.
    pub(crate) const fn new(top: Top) -> Self {
        Self { top, owner: None, follows: false, changes: None, writers: Writers::None }
    }

    /// What a task has created or changed in its folder.
    pub(crate) fn changes_in(folder: WorkFolder) -> Self {
        Self {
            owner: folder.owner.map(|(user, _)| user),
            changes: Some((folder.changes, Vec::new())),
            ..Self::new(folder.top)
        }
    }

    /// Finds the files that are meant. Blocks.
    pub(crate) fn find(&self, selection: &Selection) -> Result<Collected, CollectError> {
        let mut found = Collected::default();
        if matches!(self.writers, Writers::Lost { .. }) {
            // With an empty path, the other end takes no missing file for deleted.
            found
                .leave_out(b"", "the job was lost, so the files that it wrote last may be missing");
        }

        let mut walk = match Walk::new(&self.top.folder, b"") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
            walk => walk?,
        };
        let mut seen = 0;
        let mut path_bytes = 0;
        while let Some(visited) = walk.next().transpose()? {
            seen += 1;
            path_bytes += visited.path.len();
            if seen > SEEN_MAX || found.files.len() > ENTRIES_MAX || path_bytes > PATHS_MAX {
                return Err(CollectError::TooMany);
            }

            match self.visit(&visited, &mut walk, selection, &mut found) {
                // The task may have removed it just now.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => found.leave_out(&visited.path, &error.to_string()),
                Ok(()) => {}
            }
        }
        Ok(found)
    }

    /// Adds a file or link that is meant, or enters a folder. An error says why that is left out.
    fn visit(
        &self,
        visited: &Visited,
        walk: &mut Walk,
        selection: &Selection,
        found: &mut Collected,
    ) -> io::Result<()> {
        let path = &visited.path;
        let is_meant = selection.has(path);
        if visited.name().starts_with(UNFINISHED) || !is_meant && !selection.reaches(path) {
            return Ok(());
        }
        let about = visited.stat()?;
        let change = self.change(path, &about);
        if matches!(change, Change::Shared | Change::ByProduct) {
            return Ok(());
        }

        if !is_folder(&about) {
            if is_meant && (change == Change::Written || self.leads_to_written(path, &about)) {
                found.last_change = found.last_change.max(self.writers.changed_at(&about));
                let kind = self.kind(visited, &about, selection, &mut found.aliases)?;
                found.add(path.clone(), kind, modified(&about));
            }
            return Ok(());
        }

        if let Some(why) = bad_name(visited.name()) {
            return if is_meant { Err(io::Error::other(why)) } else { Ok(()) };
        }
        let open = walk.enter(visited)?;
        found.private_folders.note(path, about.st_mode);
        found.folders.insert(path.clone(), modified(&about));
        // What a task has not changed is not sent: neither are its folders.
        if is_meant && change == Change::Written {
            found.add(path.clone(), Kind::Folder, modified(&about));
            let is_running = matches!(self.writers, Writers::Running { .. });
            if is_running && !selection.names(path) && is_new_checkpoint(path, &open) {
                found.checkpoints.push(path.clone());
            }
        }
        Ok(())
    }

    fn change(&self, path: &[u8], about: &Stat) -> Change {
        match &self.changes {
            Some((changes, above)) => changes.of(&join(above, path), about),
            None => Change::Written,
        }
    }

    fn was_given(&self, path: &[u8]) -> bool {
        self.changes.as_ref().is_some_and(|(changes, above)| changes.was_given(&join(above, path)))
    }

    /// Tells whether the task was given a file, or has served it before. Blocks.
    fn was_whole(&self) -> impl Fn(&[u8]) -> bool {
        let served = self.changes.as_ref().map(|(changes, above)| (changes.served(), above));
        move |path| {
            let is_served = |(served, above): &(BTreeSet<ByteBuf>, &Vec<u8>)| {
                served.contains(&ByteBuf::from(join(above, path)))
            };
            self.was_given(path) || served.as_ref().is_some_and(is_served)
        }
    }

    /// Whether a path is a link to a file that the task has written.
    fn leads_to_written(&self, path: &[u8], about: &Stat) -> bool {
        let is_written =
            |(file, found): (Vec<u8>, Stat)| self.change(&file, &found) == Change::Written;
        FileType::from_raw_mode(about.st_mode) == FileType::Symlink
            && self.top.linked_file(path).is_some_and(is_written)
    }

    /// What travels of a file or link. An error says why it stays.
    fn kind(
        &self,
        visited: &Visited,
        about: &Stat,
        selection: &Selection,
        aliases: &mut BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> io::Result<Kind> {
        if let Some(why) = bad_name(&visited.path) {
            return Err(io::Error::other(why));
        }
        match FileType::from_raw_mode(about.st_mode) {
            FileType::RegularFile => Ok(file_kind(about)),
            FileType::Symlink => {
                let to = readlinkat(&*visited.parent, visited.name(), Vec::new())?;
                self.link(&visited.path, to.as_bytes(), selection, aliases)
            }
            _ => Err(io::Error::other(NOT_A_FILE)),
        }
    }

    /// What is sent for a link: if a pattern names it, the file that it leads to.
    fn link(
        &self,
        path: &[u8],
        to: &[u8],
        selection: &Selection,
        aliases: &mut BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> io::Result<Kind> {
        let to = self
            .top
            .portable_link(path, to)
            .ok_or_else(|| io::Error::other(Omission::LINK_LEADS_OUT))?;
        let file = resolve(split(path).0, &to).unwrap_or_default();
        let is_named = selection.names(path);
        let is_other = self.follows && !selection.has(&file) && bad_name(&file).is_none();
        if !is_named && !is_other {
            return Ok(Kind::Link(to.into()));
        }
        let about = match open_file_below(&self.top.folder, &file, self.owner) {
            Ok((_, about)) => about,
            Err(_) if is_named => return Err(io::Error::other(Omission::LINK_TO_NO_FILE)),
            Err(_) => return Ok(Kind::Link(to.into())),
        };
        aliases.insert(path.to_vec(), file);
        Ok(file_kind(&about))
    }
}

impl Collected {
    #[cfg(feature = "daemon")]
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Adds a file, link or folder, and the folders that it is in.
    fn add(&mut self, path: Vec<u8>, kind: Kind, modified: i64) {
        self.bytes = self.bytes.saturating_add(kind.content().map_or(0, |(_, size)| size));
        let mut above = split(&path).0;
        while !above.is_empty() && !self.files.contains_key(above) {
            let modified = self.folders.get(above).copied();
            self.files
                .insert(above.to_vec(), Entry { modified, ..Entry::new(above, Kind::Folder) });
            above = split(above).0;
        }
        self.files
            .insert(path.clone(), Entry { modified: Some(modified), ..Entry::new(path, kind) });
    }

    /// Tells the other end that the task has deleted these paths. The folders that they were in
    /// travel, so that they are not taken for deleted, too. So does one in the place of a file.
    pub(crate) fn add_removed(&mut self, removed: Vec<ByteBuf>, selection: &Selection) {
        for above in removed.iter().flat_map(|path| [split(path).0, path]) {
            if let Some(modified) = self.folders.get(above).filter(|_| selection.has(above)) {
                self.add(above.to_vec(), Kind::Folder, *modified);
            }
        }
        self.removed = removed;
    }

    /// Leaves out a file, or a folder with all that is in it.
    pub(crate) fn leave_out(&mut self, path: &[u8], why: &str) {
        if self.files.remove(path).is_some_and(|entry| entry.kind == Kind::Folder) {
            self.files.retain(|inside, _| !is_in_or_at(inside, path));
        }
        // The user must hear of a missing file, however many links there are.
        let list = if Omission::parse(why) == Omission::Link {
            &mut self.links
        } else {
            &mut self.left_out
        };
        if list.len() < LEFT_OUT_MAX {
            list.push((path.to_vec().into(), why.to_owned()));
        }
    }

    /// The first files that cannot be sent, and why.
    pub(crate) fn left_out(&self) -> Vec<(ByteBuf, String)> {
        self.left_out.iter().chain(&self.links).take(LEFT_OUT_MAX).cloned().collect()
    }
}

/// Whether to keep a file that a manifest lacks, if these were left out: it may be one of them, or
/// its successor may be, as `step-900` is that of `step-800`.
pub(super) fn may_be_needed(path: &[u8], left_out: &[(ByteBuf, String)]) -> bool {
    let is_like = |(other, why): &(ByteBuf, String)| {
        is_in_or_at(path, other)
            || Omission::parse(why) != Omission::Link
                && is_in_or_at(&letters(path), &letters(other))
    };
    // Links are named last.
    let has_more = left_out
        .get(LEFT_OUT_MAX - 1)
        .is_some_and(|(_, why)| Omission::parse(why) != Omission::Link);
    has_more || left_out.iter().any(is_like)
}

/// A file that has not been read yet.
fn file_kind(about: &Stat) -> Kind {
    Kind::File {
        hash: FileHash([0; 32]),
        size: u64::try_from(about.st_size).unwrap_or(0),
        executable: about.st_mode & 0o100 != 0,
        private: about.st_mode & 0o077 == 0,
    }
}

#[cfg(test)]
mod tests;
