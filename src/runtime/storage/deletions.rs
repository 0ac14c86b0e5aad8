//! Records which files were deleted by commands that succeeded.
//!
//! The user keeps a file that a failed job has deleted, because the job may have been about to
//! write a new one. The elements of a batch work in one folder, and so do the jobs that share a
//! path. Without this record, one failure would undo the deletions of all the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::fs::{AtFlags, fstat, statat};
use rustix::io::Errno;
use serde_bytes::ByteBuf;

use super::change_records::ChangeRecord::{ConfirmedDeletions, UnconfirmedDeletions};
use super::work_folder::WorkFolder;
use crate::best_effort;
use crate::clock;
use crate::fs::below::open_below;
use crate::fs::stamp::Stamp;
use crate::model::cbor;
use crate::model::files::split;
use crate::model::results::may_match;

/// Notices the deletions of each command in a project. All methods block.
pub(crate) struct Deletions {
    top: OwnedFd,
    /// The folder of the task or of the shared path.
    task: PathBuf,
    folders: BTreeMap<Vec<u8>, Folder>,
}

/// One folder of that project, as the last command has left it.
#[derive(Default)]
struct Folder {
    /// While the folder has this stamp, nothing was deleted in it.
    stamp: Option<Stamp>,
    /// The paths in it that the user may have, too.
    present: Vec<ByteBuf>,
}

impl Deletions {
    /// `None` if the task or the shared path with this folder has no project.
    pub(crate) fn open(folder: PathBuf) -> Option<Self> {
        let work = WorkFolder::open(folder, None).ok()??;
        let confirmed = work.changes.confirmed_deletions();
        let paths = work.changes.copies.as_ref()?.paths().cloned().chain(work.changes.served());
        let mut folders = BTreeMap::<_, Folder>::new();
        for path in paths.filter(|path| !confirmed.contains(path)) {
            folders.entry(split(&path).0.to_vec()).or_default().present.push(path);
        }
        Some(Self { task: work.path, top: work.top.folder, folders })
    }

    /// Stops watching the folders in which these patterns can match nothing.
    pub(crate) fn limit_to(&mut self, patterns: &[String]) {
        self.folders.retain(|folder, _| may_match(patterns, folder));
    }

    /// Finds what the command that has just ended has deleted, and records that after a success.
    pub(crate) fn note_end(&mut self, has_succeeded: bool) {
        let mut deleted = Vec::new();
        for (path, folder) in &mut self.folders {
            deleted.extend(folder.take_deleted(open_below(&self.top, path)));
        }
        self.leave_out_unconfirmed(&mut deleted, has_succeeded);
        if has_succeeded && !deleted.is_empty() {
            // Without the record, the user only keeps more files.
            let append = |mut file: File| file.write_all(&cbor::encode(&deleted));
            let written = ConfirmedDeletions.open_append(&self.task).and_then(append);
            best_effort::log("record the deletions of", &self.task, written);
        }
    }

    fn leave_out_unconfirmed(&self, deleted: &mut Vec<ByteBuf>, has_succeeded: bool) {
        let before: BTreeSet<ByteBuf> = UnconfirmedDeletions.load_or_default(&self.task);
        deleted.retain(|path| !before.contains(path));

        let mut unconfirmed = before.clone();
        unconfirmed.retain(|path| statat(&self.top, &path[..], AtFlags::SYMLINK_NOFOLLOW).is_err());
        if !has_succeeded {
            unconfirmed.extend(deleted.iter().cloned());
        }
        if unconfirmed != before {
            let saved = UnconfirmedDeletions.save(&self.task, &unconfirmed);
            best_effort::log("record the deletions of", &self.task, saved);
        }
    }
}

impl Folder {
    fn take_deleted(&mut self, opened: io::Result<OwnedFd>) -> Vec<ByteBuf> {
        let folder = match opened {
            Ok(folder) => folder,
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {
                return std::mem::take(&mut self.present);
            }
            Err(_) => return Vec::new(),
        };
        let stamp = fstat(&folder).ok().as_ref().map(Stamp::from);
        if stamp.is_some() && stamp == self.stamp {
            return Vec::new();
        }
        self.stamp = stamp.filter(|it| it.is_settled(clock::wall()));
        let is_gone = |path: &mut ByteBuf| {
            matches!(statat(&folder, split(path).1, AtFlags::SYMLINK_NOFOLLOW), Err(Errno::NOENT))
        };
        self.present.extract_if(.., is_gone).collect()
    }
}
