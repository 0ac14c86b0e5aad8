//! Visits everything below a folder that a task may change at the same time. Follows no link.

use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use rustix::fs::{AtFlags, Dir, FileType, Stat, statat};

use super::below::open_below;
use crate::model::files::{is_in_or_at, join, split};

/// Deepest folder in which results are found.
pub(crate) const DEPTH_MAX: usize = 100;

/// Lists the entries of a folder, and those of each folder that the caller enters. A task can
/// create any number of folders, so only those above the present entry are in memory.
pub(crate) struct Walk {
    /// The path of each open folder, the folder, and its remaining entries.
    open: Vec<(Vec<u8>, Rc<OwnedFd>, Dir)>,
}

/// A file, link or folder.
pub(crate) struct Visited {
    /// Starts in the topmost folder.
    pub(crate) path: Vec<u8>,
    /// Some file systems say [`FileType::Unknown`].
    pub(crate) listed_type: FileType,
    pub(crate) parent: Rc<OwnedFd>,
}

impl Walk {
    /// Begins in the folder with this path, which is empty for `top` itself.
    pub(crate) fn new(top: &OwnedFd, path: &[u8]) -> io::Result<Self> {
        let mut walk = Self { open: Vec::new() };
        walk.push(path, open_below(top, path)?)?;
        Ok(walk)
    }

    /// Lists the entries of the folder that was just visited, before those that follow it.
    pub(crate) fn enter(&mut self, folder: &Visited) -> io::Result<Rc<OwnedFd>> {
        if self.open.len() > DEPTH_MAX {
            return Err(io::Error::other("it is in too many directories"));
        }
        self.push(&folder.path, open_below(&folder.parent, folder.name())?)
    }

    /// Skips the remaining entries in and below a folder.
    pub(crate) fn leave(&mut self, folder: &[u8]) {
        self.open.retain(|(path, ..)| !is_in_or_at(path, folder));
    }

    fn push(&mut self, path: &[u8], folder: OwnedFd) -> io::Result<Rc<OwnedFd>> {
        let entries = Dir::read_from(&folder)?;
        let folder = Rc::new(folder);
        self.open.push((path.to_vec(), Rc::clone(&folder), entries));
        Ok(folder)
    }
}

impl Iterator for Walk {
    type Item = io::Result<Visited>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (path, folder, entries) = self.open.last_mut()?;
            match entries.next() {
                None => _ = self.open.pop(),
                Some(Err(error)) => return Some(Err(error.into())),
                Some(Ok(entry)) if matches!(entry.file_name().to_bytes(), b"." | b"..") => {}
                Some(Ok(entry)) => {
                    return Some(Ok(Visited {
                        path: join(path, entry.file_name().to_bytes()),
                        listed_type: entry.file_type(),
                        parent: Rc::clone(folder),
                    }));
                }
            }
        }
    }
}

impl Visited {
    pub(crate) fn name(&self) -> &[u8] {
        split(&self.path).1
    }

    pub(crate) fn stat(&self) -> io::Result<Stat> {
        Ok(statat(&*self.parent, self.name(), AtFlags::SYMLINK_NOFOLLOW)?)
    }
}
