//! Opens the folders into which files are written, which may be on several disks.
//!
//! A link is followed only if it must be the user's: the user has named it, or it leads out of the
//! destination, which no link that arrives can do.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use rustix::fs::{Dir, FileType, Mode, OFlags, mkdirat, openat, readlinkat};
use rustix::io::Errno;

use super::Destination;
use crate::content::private_folders::PRIVATE;
use crate::content::user_links::may_write;
use crate::fs::space::Space;
use crate::model::files::{is_in_or_at, split, stays_inside};
use crate::model::outside::{below_outside, name_in_place};
use crate::model::text::printable_bytes;
use crate::results::scope::Scope;

const OPEN: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC).union(OFlags::RDONLY);

impl Destination {
    /// Opens a folder, and creates it if that is wanted.
    pub(super) fn folder(&self, path: &[u8], create: bool) -> io::Result<OwnedFd> {
        let mut at = self.top.try_clone()?;
        let mut end = 0;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            end += name.len() + usize::from(end > 0);
            let here = &path[..end];
            let flags = if self.selection.names(here) { OPEN } else { OPEN | OFlags::NOFOLLOW };
            at = match openat(&at, name, flags, Mode::empty()) {
                Err(Errno::NOENT) if create => {
                    let is_private = self.state.lock().private_folders.has(here);
                    let mode = if is_private { PRIVATE } else { Mode::from_raw_mode(0o777) };
                    match mkdirat(&at, name, mode) {
                        // Another download has just created the folder.
                        Err(Errno::EXIST) => {}
                        created => created?,
                    }
                    if self.scope() == Scope::Plain {
                        self.set_common(&[here, b"/"].concat(), None, None);
                    }
                    let new = openat(&at, name, flags, Mode::empty())?;
                    self.give(&new)?;
                    new
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    let linked = self.linked(&at, here).ok_or_else(|| self.in_the_way(here))?;
                    self.state.lock().followed.insert(here.to_vec());
                    linked
                }
                opened => opened?,
            };
        }
        Ok(at)
    }

    /// Opens the folder behind a link that leads out of the destination, as to a larger disk. The
    /// job would have written there on this machine. `above` is the folder with the link.
    fn linked(&self, above: &OwnedFd, path: &[u8]) -> Option<OwnedFd> {
        // Only results are written through links. A task can make any link in its own folder.
        self.guard.as_ref()?;
        let name = split(path).1;
        if stays_inside(path, readlinkat(above, name, Vec::new()).ok()?.as_bytes()) {
            return None;
        }
        let folder = openat(above, name, OPEN, Mode::empty()).ok()?;
        let top = real_path(&self.top).ok()?;
        let mut target = real_path(&folder).ok()?;
        // Behind the link of an outside path, only that path is written.
        if below_outside(split(path).0) == Some(b"") {
            target.push(OsStr::from_bytes(name_in_place(path)?));
            target = target.canonicalize().unwrap_or(target);
        }
        (!target.starts_with(&top) && may_write(&top, &target)).then_some(folder)
    }

    /// The last link on the way to this path that was followed, although the user has not named it.
    pub(super) fn link_above(&self, path: &[u8]) -> Option<Vec<u8>> {
        self.state.lock().followed.iter().rfind(|link| is_in_or_at(path, link)).cloned()
    }

    /// The error for something that has the path of a folder.
    fn in_the_way(&self, path: &[u8]) -> io::Error {
        let advice = match self.guard {
            Some(_) => "; move it away, or give `gpuvine pull` another directory with --to",
            None => "",
        };
        let told = format!("{} is a file or a link here{advice}", printable_bytes(path));
        io::Error::new(io::ErrorKind::NotADirectory, told)
    }

    /// The folders that may be on another disk than the topmost one.
    fn other_disks(&self) -> impl Iterator<Item = OwnedFd> {
        let named = self.selection.literals().flat_map(|path| [path, split(path).0]);
        let mut paths = self.state.lock().followed.clone();
        paths.extend(named.map(<[u8]>::to_vec));
        paths.into_iter().filter_map(|path| self.folder(&path, false).ok())
    }

    /// Returns when all that has arrived is on disk: the node of the job may remove it then.
    pub(crate) fn sync(&self) -> io::Result<()> {
        for folder in self.other_disks().chain([self.top.try_clone()?]) {
            #[cfg(target_os = "linux")]
            rustix::fs::syncfs(&folder)?;
            #[cfg(not(target_os = "linux"))]
            std::fs::File::from(folder).sync_all()?;
        }
        Ok(())
    }

    /// The size of the largest disk that results may go to. Nothing that is larger can arrive.
    pub(crate) fn size(&self) -> u64 {
        // No path has arrived yet, so only the links in the topmost folder are looked at.
        let entries = Dir::read_from(&*self.top).into_iter().flatten().flatten();
        let links = entries.filter(|entry| entry.file_type() == FileType::Symlink);
        let meant = links.filter(|link| self.selection.reaches(link.file_name().to_bytes()));
        let linked = meant.filter_map(|link| self.linked(&self.top, link.file_name().to_bytes()));
        let sizes = linked.filter_map(|folder| Some(Space::of_open(&folder).ok()?.size));
        sizes.fold(self.largest(|disk| disk.size), u64::max)
    }

    /// The largest of these numbers.
    pub(super) fn largest(&self, bytes: impl Fn(Space) -> u64) -> u64 {
        let bytes = |folder: &OwnedFd| Space::of_open(folder).map_or(0, &bytes);
        self.other_disks().map(|folder| bytes(&folder)).fold(bytes(&self.top), u64::max)
    }
}

/// The path of an open folder, without links.
#[cfg(not(target_os = "macos"))]
pub(super) fn real_path(folder: &OwnedFd) -> io::Result<PathBuf> {
    use std::os::fd::AsRawFd as _;
    std::fs::read_link(format!("/proc/self/fd/{}", folder.as_raw_fd()))
}

#[cfg(target_os = "macos")]
pub(super) fn real_path(folder: &OwnedFd) -> io::Result<PathBuf> {
    Ok(OsStr::from_bytes(rustix::fs::getpath(folder)?.as_bytes()).into())
}
