//! Records which files were deleted by commands that succeeded.
//!
//! The user keeps a file that a failed job has deleted, because the job may have been about to
//! write a new one. The elements of a batch work in one folder, and so do the jobs that share a
//! path. Without this record, one failure would undo the deletions of all the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::fs::{AtFlags, fstat, statat};
use rustix::io::Errno;
use serde_bytes::ByteBuf;

use super::copies::load_if_there;
use super::task_state::{open_append, open_read, save};
use super::work_folder::WorkFolder;
use crate::best_effort;
use crate::clock;
use crate::fs::below::open_below;
use crate::fs::stamp::Stamp;
use crate::model::cbor;
use crate::model::files::{MANIFEST_MAX, is_in_or_at, split};
use crate::model::results::literal;

/// The deleted paths, in the folder of a task or of a shared path. Several tasks may append to it.
const CONFIRMED: &str = "confirmed-deletions";

/// The paths that failed commands have deleted, as long as they are missing. The next job in a
/// shared path would otherwise take them for its own deletions.
const UNCONFIRMED: &str = "unconfirmed-deletions";

/// Notices the deletions of each command in a project. All methods block.
pub(crate) struct Deletions {
    top: OwnedFd,
    record: PathBuf,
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
        let confirmed = work.confirmed_deletions();
        let paths = work.copies.as_ref()?.paths().cloned().chain(work.served());
        let mut folders = BTreeMap::<_, Folder>::new();
        for path in paths.filter(|path| !confirmed.contains(path)) {
            folders.entry(split(&path).0.to_vec()).or_default().present.push(path);
        }
        Some(Self { record: work.path.join(CONFIRMED), top: work.top.folder, folders })
    }

    /// Stops watching the folders in which these patterns can match nothing.
    pub(crate) fn limit_to(&mut self, patterns: &[String]) {
        let literals = || patterns.iter().map(|pattern| literal(pattern).as_bytes());
        self.folders.retain(|folder, _| {
            literals().any(|start| is_in_or_at(folder, start) || is_in_or_at(start, folder))
        });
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
            let _ = open_append(&self.record).and_then(append);
        }
    }

    fn leave_out_unconfirmed(&self, deleted: &mut Vec<ByteBuf>, has_succeeded: bool) {
        let record = self.record.with_file_name(UNCONFIRMED);
        let before: BTreeSet<ByteBuf> = load_if_there(&record).ok().flatten().unwrap_or_default();
        deleted.retain(|path| !before.contains(path));

        let mut unconfirmed = before.clone();
        unconfirmed.retain(|path| statat(&self.top, &path[..], AtFlags::SYMLINK_NOFOLLOW).is_err());
        if !has_succeeded {
            unconfirmed.extend(deleted.iter().cloned());
        }
        if unconfirmed != before {
            best_effort::log("write", &record, save(&record, &unconfirmed));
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

impl WorkFolder {
    /// The paths that successful commands have deleted here. Some may exist again. Blocks.
    pub(crate) fn confirmed_deletions(&self) -> BTreeSet<ByteBuf> {
        let mut bytes = Vec::new();
        let read = |file: File| file.take(MANIFEST_MAX).read_to_end(&mut bytes);
        let _ = open_read(&self.path.join(CONFIRMED)).and_then(read);
        let mut rest = bytes.as_slice();
        std::iter::from_fn(|| cbor::next::<Vec<ByteBuf>>(&mut rest).ok()).flatten().collect()
    }
}
