//! Opens files below a folder that a task may change at the same time.
//!
//! The task may replace folders by symbolic links. So files are opened one name after the other,
//! and links are never followed.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::fchown;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, fstat, openat, readlinkat, statat};

use crate::model::files::{join, portable_link, split};
use crate::model::folder::resolve;

/// An open folder, out of which links may not lead.
#[derive(Debug)]
pub(crate) struct Top {
    pub(crate) folder: OwnedFd,
    /// The path at which a task may see it. Empty if that is its path on the disk.
    pub(crate) seen_at: Vec<u8>,
}

impl From<OwnedFd> for Top {
    fn from(folder: OwnedFd) -> Self {
        Self { folder, seen_at: Vec::new() }
    }
}

impl Top {
    /// A folder in this one.
    pub(crate) fn below(&self, path: &[u8]) -> io::Result<Self> {
        let seen_at = match self.seen_at.as_slice() {
            [] => Vec::new(),
            above => join(above, path),
        };
        Ok(Self { folder: open_below(&self.folder, path)?, seen_at })
    }

    /// The target of a link as a relative path. `None` if it leads out of this folder.
    pub(crate) fn portable_link(&self, link: &[u8], to: &[u8]) -> Option<Vec<u8>> {
        portable_link(&self.seen_at, link, to)
            .or_else(|| portable_link(&path_of(&self.folder), link, to))
    }

    /// The file to which a link leads, if both are in this folder. `None` if the path is no link.
    pub(crate) fn linked_file(&self, link: &[u8]) -> Option<(Vec<u8>, Stat)> {
        let (above, name) = split(link);
        let to = readlinkat(open_below(&self.folder, above).ok()?, name, Vec::new()).ok()?;
        let file = resolve(above, &self.portable_link(link, to.as_bytes())?)?;
        let (above, name) = split(&file);
        let above = open_below(&self.folder, above).ok()?;
        let found = statat(above, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        let is_file = FileType::from_raw_mode(found.st_mode) == FileType::RegularFile;
        is_file.then_some((file, found))
    }
}

/// The path of an open folder. Empty if it cannot be found out.
fn path_of(folder: &OwnedFd) -> Vec<u8> {
    let link = format!("/proc/self/fd/{}", folder.as_raw_fd());
    fs::read_link(link).map_or_else(|_| Vec::new(), |path| path.into_os_string().into_vec())
}

/// Opens a folder below another one, without following links.
pub(crate) fn open_below(top: &OwnedFd, path: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
    let mut folder = openat(top, names.next().unwrap_or(b"."), flags, Mode::empty())?;
    for name in names {
        folder = openat(&folder, name, flags, Mode::empty())?;
    }
    Ok(folder)
}

/// Opens a regular file below a folder. It must belong to `owner`, if there is one: on some
/// systems, a task can give any file of the machine a name in its folder, and root can read them.
pub(crate) fn open_file_below(
    top: &OwnedFd,
    path: &[u8],
    owner: Option<u32>,
) -> io::Result<(File, Stat)> {
    let (parent, name) = split(path);
    let parent = open_below(top, parent)?;
    // Does not wait if it is a pipe.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = openat(&parent, name, flags, Mode::empty())?;
    let found = fstat(&file)?;
    if FileType::from_raw_mode(found.st_mode) != FileType::RegularFile {
        return Err(io::Error::other("it is not a file any more"));
    }
    if owner.is_some_and(|owner| owner != found.st_uid) {
        return Err(io::Error::other("it belongs to another user"));
    }
    Ok((file.into(), found))
}

/// Creates a file that must not exist yet. It belongs to `owner`, a user and a group, if given.
pub(crate) fn create_file_in(
    folder: &OwnedFd,
    name: impl rustix::path::Arg,
    owner: Option<(u32, u32)>,
) -> io::Result<File> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(openat(folder, name, flags, Mode::from_raw_mode(0o644))?);
    if let Some((user, group)) = owner {
        fchown(&file, Some(user), Some(group))?;
    }
    Ok(file)
}
