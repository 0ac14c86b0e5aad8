//! The account of what a task has changed in its folder. Downloads, backups, the flush at the end
//! and the list of unnamed files all ask it.

use std::collections::BTreeSet;
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, Stat, statat};
use serde_bytes::{ByteBuf, Bytes};

use super::change_records::ChangeRecord;
use super::copies::{Copies, GIT, Placed, Replaced};
use crate::best_effort;
use crate::fs::below::open_below;
use crate::fs::kinds::is_tool_cache;
use crate::fs::stamp::{UNFINISHED, is_folder};
use crate::model::cbor;
use crate::model::files::{BYTECODE, ENTRIES_MAX, MANIFEST_MAX, Manifest, split};
use crate::runtime::environment::team::HOST_FILE;

/// Two requests at once would lose each other's served paths.
static NOTING: Mutex<()> = Mutex::new(());

/// What a path in the folder of a task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The task was given it, at its start or by an edit. A folder may have written files.
    Unchanged,
    Written,
    /// It is in a shared path, which has an account of its own, or in the virtual environment.
    Shared,
    /// git, Python or gpuvine has written it for its own use. Nothing in it is a result.
    ByProduct,
}

/// All methods that take or return lists of paths block.
#[derive(Debug, Default)]
pub(crate) struct TaskChanges {
    /// The folder of the task, which has the records.
    folder: PathBuf,
    /// Which files the task was given, while those that it has not changed are there.
    pub(crate) copies: Option<Copies>,
}

impl TaskChanges {
    pub(crate) const fn new(folder: PathBuf, copies: Option<Copies>) -> Self {
        Self { folder, copies }
    }

    /// Blocks.
    pub(crate) fn load(folder: PathBuf) -> io::Result<Self> {
        let copies = Copies::load(&folder)?;
        Ok(Self::new(folder, copies))
    }

    /// `path` starts in the topmost folder of the task, and `found` describes what is there.
    pub(crate) fn of(&self, path: &[u8], found: &Stat) -> Change {
        let name = split(path).1;
        if name.starts_with(UNFINISHED) {
            return Change::ByProduct;
        }
        let Some(copies) = &self.copies else { return Change::Written };

        let is_unchanged =
            if is_folder(found) { self.was_given(path) } else { copies.has_unchanged(path, found) };
        if name == BYTECODE.as_bytes() || name == GIT && self.was_given(path) {
            Change::ByProduct
        } else if copies.is_aside(path) {
            Change::Shared
        } else if is_unchanged {
            Change::Unchanged
        } else {
            Change::Written
        }
    }

    /// Whether the task was given a path, and not as a folder that an earlier attempt has made.
    pub(crate) fn was_given(&self, path: &[u8]) -> bool {
        let copies = self.copies.as_ref();
        copies.is_some_and(|all| all.has(path) && !all.made_before.contains(Bytes::new(path)))
    }

    /// Whether nobody would miss a path. It is a result only if `--out` names it.
    pub(in crate::runtime) fn is_minor(&self, path: &[u8]) -> bool {
        let name = split(path).1;
        name == GIT || is_tool_cache(name) || self.copies.is_none() && path == HOST_FILE.as_bytes()
    }

    /// The paths that the job was given and has deleted, of those that are `asked`.
    pub(crate) fn deleted(&self, top: &OwnedFd, asked: impl Fn(&[u8]) -> bool) -> Vec<ByteBuf> {
        let found = self.copies.as_ref().map(|copies| copies.removed(top, |_, path| asked(path)));
        // If the list has gone meanwhile, so have the unchanged copies.
        let mut deleted = match found {
            Some(found) if ChangeRecord::Copies.path(&self.folder).exists() => found,
            _ => ChangeRecord::Removed.load_or_default(&self.folder),
        };
        deleted.retain(|path| asked(path));
        deleted
    }

    /// The paths that successful commands have deleted here. Some may exist again.
    pub(crate) fn confirmed_deletions(&self) -> BTreeSet<ByteBuf> {
        let bytes = ChangeRecord::ConfirmedDeletions.read(&self.folder, MANIFEST_MAX);
        let mut rest = bytes.as_slice();
        std::iter::from_fn(|| cbor::next::<Vec<ByteBuf>>(&mut rest).ok()).flatten().collect()
    }

    /// What the task was given at the paths that it has changed or deleted.
    pub(crate) fn replaced(&self, results: &Manifest) -> Replaced {
        let saved: Replaced = match &self.copies {
            Some(_) => Replaced::new(),
            None => ChangeRecord::Replaced.load_or_default(&self.folder),
        };
        let given = |path: &ByteBuf| match &self.copies {
            Some(copies) => copies.content_at(path),
            None => saved.get(path).copied(),
        };

        let paths = results.entries.iter().map(|entry| &entry.path).chain(&results.removed);
        paths.filter_map(|path| Some((path.clone(), given(path)?))).collect()
    }

    pub(crate) fn served(&self) -> BTreeSet<ByteBuf> {
        ChangeRecord::Served.load_or_default(&self.folder)
    }

    /// Remembers results of a running task. They may become a part of the next job's files.
    pub(crate) fn note_served(&self, results: &Manifest) {
        let Some(copies) = &self.copies else { return };
        let _alone = NOTING.lock();
        let mut served = self.served();
        let before = served.len();

        let paths = results.entries.iter().map(|entry| &entry.path);
        served.extend(paths.filter(|path| !copies.has(path)).cloned());
        if (before + 1..ENTRIES_MAX / 2).contains(&served.len()) {
            // Results can be fetched from a full disk, too.
            let saved = ChangeRecord::Served.save(&self.folder, &served);
            best_effort::log("record the results of", &self.folder, saved);
        }
    }

    /// An edit has replaced these files, so their removal after the task's end is no deletion.
    pub(crate) fn forget_served(&self, placed: &Placed) -> io::Result<()> {
        let _alone = NOTING.lock();
        let mut served = self.served();
        let before = served.len();

        served.retain(|path| !placed.contains_key(path));
        if served.len() == before {
            return Ok(());
        }
        ChangeRecord::Served.save(&self.folder, &served)
    }

    /// The served results that the task has deleted since.
    pub(crate) fn withdrawn(&self, top: &OwnedFd) -> impl Iterator<Item = ByteBuf> {
        self.served().into_iter().filter(|path| {
            if self.copies.as_ref().is_some_and(|copies| copies.has(path)) {
                return false;
            }
            let (above, name) = split(path);
            open_below(top, above)
                .and_then(|above| Ok(statat(above, name, AtFlags::SYMLINK_NOFOLLOW)?))
                .is_err_and(|error| matches!(error.kind(), NotFound | NotADirectory))
        })
    }
}
