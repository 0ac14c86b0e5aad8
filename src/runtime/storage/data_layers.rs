//! Keeps what a task has written over inferred data (`supervisor/sandbox/overlay.rs`). The upper
//! layer of the overlay becomes a folder of the task's project, so its files are ordinary results.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Gid, Uid, chownat, fgetxattr, fstat, renameat, unlinkat};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::change_records::ChangeRecord;
use super::copies::{Copies, PROJECT, Replaced};
use super::task_folders::{SCRATCH, WORK};
use super::task_state::load_if_there;
use crate::fs::below::{open_below, open_file_below};
use crate::fs::walk::Walk;
use crate::model::files::{FileHash, ancestors, hash_file, join, split};

/// The extension of the [`KeptLayer`] beside an upper layer.
const NOTE: &str = "kept";

/// Says that an upper layer is kept, also if the supervisor is killed.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeptLayer {
    /// The place of the data in the project.
    pub(crate) at: ByteBuf,
    /// The folder with the data, from the folder of the task.
    pub(crate) lower: ByteBuf,
}

/// What an upper layer has, with paths in the project.
#[derive(Default)]
struct Changes {
    has_files: bool,
    replaced: Replaced,
    removed: BTreeSet<ByteBuf>,
}

impl Changes {
    fn note_removed(&mut self, given: Replaced) {
        self.removed.extend(given.keys().cloned());
        self.replaced.extend(given);
    }
}

impl KeptLayer {
    /// The task's folder must be the current one.
    #[cfg(target_os = "linux")]
    pub(crate) fn save(&self, number: usize) -> io::Result<()> {
        super::task_state::save(&upper(number).with_added_extension(NOTE), self)
    }
}

/// The upper layer over the data with this number, from the folder of its task.
pub(crate) fn upper(number: usize) -> PathBuf {
    Path::new(SCRATCH).join(format!("data.{number}"))
}

/// Moves one of a task's scratch folders into its project, if it is such a layer. Returns false if
/// the layer has files that need another place. The task must have no processes or mounts.
pub(super) fn keep(task: &Path, upper: &Path) -> io::Result<bool> {
    let Some(KeptLayer { at, lower }) = load_if_there(&upper.with_added_extension(NOTE))? else {
        return Ok(true);
    };
    let lower = File::open(task.join(OsStr::from_bytes(&lower))).ok().map(OwnedFd::from);
    let Changes { has_files, replaced, removed } = prune(upper, lower.as_ref(), &at)?;

    if let Some(mut copies) = Copies::load(task)?
        && !replaced.is_empty()
    {
        copies.replaced_before.extend(replaced);
        copies.removed_before.extend(removed);
        ChangeRecord::Copies.save(task, &copies)?;
    }
    if !has_files {
        return Ok(true);
    }
    // The task may have put links in the place of the folders above its data.
    let (above, name) = split(&at);
    let project = join(WORK.as_bytes(), PROJECT.as_bytes());
    let parent = open_below(&File::open(task)?.into(), &join(&project, above));
    Ok(parent.is_ok_and(|parent| renameat(CWD, upper, parent, name).is_ok()))
}

/// Removes from an upper layer what the overlay and gpuvine have put there.
fn prune(upper: &Path, lower: Option<&OwnedFd>, at: &[u8]) -> io::Result<Changes> {
    let top = OwnedFd::from(File::open(upper)?);
    let owner = fstat(&top)?;
    let mut changes = Changes::default();
    let mut folders = Vec::new();
    let mut filled = BTreeSet::new();
    let mut walk = Walk::new(&top, b"")?;
    while let Some(visited) = walk.next().transpose()? {
        let found = visited.stat()?;
        let path = &visited.path;
        let is_file = match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory => {
                let folder = walk.enter(&visited)?;
                folders.push(path.clone());
                let is_new = lower.is_some_and(|lower| open_below(lower, path).is_err());
                if is_new || is_opaque(&folder) {
                    changes.has_files = true;
                    filled.extend(ancestors(path).map(<[u8]>::to_vec));
                    // A path that exists again does not count as deleted.
                    changes.note_removed(given(lower, at, path));
                }
                continue;
            }
            // The overlay marks a deletion like this.
            FileType::CharacterDevice => false,
            _ if found.st_size == 0 && path.ends_with(b".lock") => {
                unlinkat(&*visited.parent, visited.name(), AtFlags::empty())?;
                continue;
            }
            _ => true,
        };

        if is_file {
            changes.has_files = true;
            // A file that the task has only renamed still belongs to the owner of the data.
            if found.st_uid != owner.st_uid {
                let user = Uid::from_raw(owner.st_uid);
                let group = Gid::from_raw(owner.st_gid);
                let flags = AtFlags::SYMLINK_NOFOLLOW;
                chownat(&*visited.parent, visited.name(), Some(user), Some(group), flags)?;
            }
            filled.extend(ancestors(path).skip(1).map(<[u8]>::to_vec));
            changes.replaced.extend(given(lower, at, path));
        } else {
            unlinkat(&*visited.parent, visited.name(), AtFlags::empty())?;
            changes.note_removed(given(lower, at, path));
        }
    }

    // A folder comes after what is in it.
    for folder in folders.iter().rev().filter(|folder| !filled.contains(*folder)) {
        let (above, name) = split(folder);
        unlinkat(open_below(&top, above)?, name, AtFlags::REMOVEDIR)?;
    }
    Ok(changes)
}

/// Whether the task has deleted a folder of its data, and has created it again.
fn is_opaque(folder: &OwnedFd) -> bool {
    let mut value = [0];
    ["trusted.overlay.opaque", "user.overlay.opaque"]
        .iter()
        .any(|name| fgetxattr(folder, *name, &mut value).is_ok() && value == *b"y")
}

/// What the data with the place `at` has at one of its paths, by the paths in the project.
fn given(data: Option<&OwnedFd>, at: &[u8], path: &[u8]) -> Replaced {
    let contents = data.map(|data| contents(data, path)).unwrap_or_default();
    contents.into_iter().map(|(path, content)| (join(at, &path).into(), content)).collect()
}

/// The hash of the file of the data at this path, or those of the files in this folder.
fn contents(data: &OwnedFd, path: &[u8]) -> Vec<(Vec<u8>, FileHash)> {
    let hash = |path: &[u8]| {
        let (content, _) = hash_file(open_file_below(data, path, None).ok()?.0).ok()?;
        Some((path.to_vec(), content))
    };
    let Ok(mut walk) = Walk::new(data, path) else {
        return Vec::from_iter(hash(path));
    };
    let mut contents = Vec::new();
    while let Some(Ok(visited)) = walk.next() {
        if walk.enter(&visited).is_err() {
            contents.extend(hash(&visited.path));
        }
    }
    contents
}
