//! Keeps one file of a copy from replacing another whose name means the same here. The disk of a
//! Mac does not tell `README` from `readme`, nor the two ways to write an accent.
//!
//! Results need no such check: their guard gives the second file another name.

use std::collections::HashMap;
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, statat};

use super::Destination;
use crate::model::files::split;

const WHY: &str = "this disk takes another file of the job for it: copy it with a new name";

#[derive(Debug, Default)]
pub(super) struct Aliases {
    /// The path of each file of the copy that is here, by its device and inode.
    paths: HashMap<(i128, u64), Vec<u8>>,
    refused: Vec<Vec<u8>>,
}

impl Aliases {
    /// The files that were not written, and why.
    pub(super) fn take_refused(&mut self) -> Vec<(Vec<u8>, &'static str)> {
        self.refused.drain(..).map(|path| (path, WHY)).collect()
    }
}

impl Destination {
    /// Remembers which file has this path.
    pub(super) fn note_inode(&self, folder: &OwnedFd, path: &[u8]) {
        if let Some(inode) = self.inode(folder, path) {
            self.state.lock().aliases.paths.insert(inode, path.to_vec());
        }
    }

    /// Whether a path leads to another file of the copy. It counts as refused then.
    pub(super) fn is_alias(&self, folder: &OwnedFd, path: &[u8]) -> bool {
        let Some(inode) = self.inode(folder, path) else { return false };
        let aliases = &mut self.state.lock().aliases;
        let is_alias = aliases.paths.get(&inode).is_some_and(|other| other != path);
        aliases.refused.extend(is_alias.then(|| path.to_vec()));
        is_alias
    }

    /// `None` also for hard links, each of which can be replaced by itself.
    fn inode(&self, folder: &OwnedFd, path: &[u8]) -> Option<(i128, u64)> {
        if self.guard.is_some() {
            return None;
        }
        let found = statat(folder, split(path).1, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        (found.st_nlink == 1).then(|| (found.st_dev.into(), found.st_ino))
    }
}
