//! What the receiver of a task's results has to know about other versions of those files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, statat};
use serde_bytes::ByteBuf;

use super::copies::{Placed, REPLACED, Replaced, load_if_there};
use super::task_folders::GIVEN;
use super::task_state::{OUTCOME, save};
use super::work_folder::WorkFolder;
use crate::fs::below::open_below;
use crate::model::files::{ENTRIES_MAX, Manifest, split};
use crate::runtime::modified;

/// The new paths that were sent while the task ran, in its folder.
const SERVED: &str = "served";

/// Two requests at once would lose each other's paths.
static NOTING: Mutex<()> = Mutex::new(());

/// All methods block.
impl WorkFolder {
    /// What the task was given at the paths that it has changed or deleted.
    pub(crate) fn replaced(&self, results: &Manifest) -> Replaced {
        let saved: Replaced = match &self.copies {
            Some(_) => BTreeMap::new(),
            None => load_if_there(&self.path.join(REPLACED)).ok().flatten().unwrap_or_default(),
        };
        let given = |path: &ByteBuf| match &self.copies {
            Some(copies) => copies.content_at(path),
            None => saved.get(path).copied(),
        };
        let paths = results.entries.iter().map(|it| &it.path).chain(&results.removed);
        paths.filter_map(|path| Some((path.clone(), given(path)?))).collect()
    }

    /// The files in [`GIVEN`], and when the task has started.
    pub(crate) fn at_start(&self) -> Option<(Manifest, i64)> {
        load_if_there(&self.path.join(GIVEN)).ok()?.zip(self.time_of(GIVEN))
    }

    pub(crate) fn ended_at(&self) -> Option<i64> {
        self.time_of(OUTCOME)
    }

    fn time_of(&self, record: &str) -> Option<i64> {
        Some(modified(&rustix::fs::lstat(self.path.join(record)).ok()?))
    }

    pub(super) fn served(&self) -> BTreeSet<ByteBuf> {
        load_if_there(&self.path.join(SERVED)).ok().flatten().unwrap_or_default()
    }

    /// Remembers results of a running task. They may become a part of the next job's files.
    pub(crate) fn note_served(&self, results: &Manifest) {
        let Some(copies) = &self.copies else { return };
        let _alone = NOTING.lock();
        let mut served = self.served();
        let before = served.len();
        served.extend(
            results.entries.iter().map(|it| &it.path).filter(|it| !copies.has(it)).cloned(),
        );
        if (before + 1..ENTRIES_MAX / 2).contains(&served.len()) {
            // Results can be fetched from a full disk, too.
            let _ = save(&self.path.join(SERVED), &served);
        }
    }

    /// An edit has replaced these files, so their removal after the task's end is no deletion.
    pub(crate) fn forget_served(&self, placed: &Placed) -> io::Result<()> {
        let _alone = NOTING.lock();
        let mut served = self.served();
        let before = served.len();
        served.retain(|path| !placed.contains_key(path));
        if served.len() == before { Ok(()) } else { save(&self.path.join(SERVED), &served) }
    }

    /// The served results that the task has deleted since.
    pub(crate) fn withdrawn(&self) -> impl Iterator<Item = ByteBuf> {
        self.served().into_iter().filter(|path| {
            if self.copies.as_ref().is_some_and(|copies| copies.has(path)) {
                return false;
            }
            let (above, name) = split(path);
            open_below(&self.top.folder, above)
                .and_then(|above| Ok(statat(above, name, AtFlags::SYMLINK_NOFOLLOW)?))
                .is_err_and(|error| matches!(error.kind(), NotFound | NotADirectory))
        })
    }
}
