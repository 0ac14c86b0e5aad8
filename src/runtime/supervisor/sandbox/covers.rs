//! Hides the files of a node's owner from a task that runs under the same account.
//!
//! A hidden folder is covered by an empty, read-only file system, in which the open paths are
//! mounted again. A hidden file or socket is covered by `/dev/null`.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use rustix::fs::{Access, FileType, Mode, OFlags, access, open};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::mirror::Mirror;
use super::mounts::{bind, make_read_only, path_of, type_of};
use super::{PLAIN, with_umask};
use crate::model::order::Order as _;
use crate::runtime::hiding::{Hiding, OpenPath};
use crate::runtime::os::mount_table;

/// The folder of an agent has few entries. A larger folder is not searched to its end for sockets.
const SEARCHED_ENTRIES_MAX: usize = 256;

/// The errors for a mount that is covered, or that lies in a closed or dead file system.
const UNREACHABLE: [Errno; 5] =
    [Errno::ACCESS, Errno::INVAL, Errno::NOENT, Errno::NOTCONN, Errno::STALE];

/// Makes the mounts for one [`Hiding`].
pub(super) struct Covers<'a> {
    hiding: &'a Hiding,
    /// The state folder with and without the links in its path. It contains the task's own files.
    state: [&'a Path; 2],
    /// The open paths and the state folder, each after its parents.
    visible: Vec<OpenPath>,
}

impl<'a> Covers<'a> {
    pub(super) fn new(hiding: &'a Hiding, state: [&'a Path; 2]) -> Self {
        let mut visible = hiding.open.clone();
        visible.retain(|open| !hiding.installers.contains(&open.path) || is_installer(&open.path));
        visible.extend(state.map(|path| OpenPath { path: path.into(), is_writable: true }));
        visible.sort_unstable();
        visible.dedup();
        Self { hiding, state, visible }
    }

    /// Hides all paths. After an error, the task must not start.
    pub(super) fn mount(&self, mirrors: &mut Vec<Mirror>) -> io::Result<()> {
        for path in &self.hiding.read_only {
            self.protect(path).map_err(cannot("protect", path))?;
        }
        let mut hidden = [self.links_to_own_folders(), self.hiding.hidden.clone()].concat();
        hidden.order_by_key(|path| Reverse(path.iter().count()));
        for path in &hidden {
            self.hide(path).map_err(cannot("hide", path))?;
        }
        for folder in &self.hiding.frozen {
            let mirror = Mirror::freeze(folder, mirrors.len());
            mirrors.extend(mirror.map_err(cannot("protect", folder))?);
        }
        if self.hiding.is_strict && Path::new("/dev/pts").is_dir() {
            // The owner's terminals belong to the same account, so a task could read what is typed.
            let (flags, options) =
                (MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC, "newinstance,ptmxmode=666");
            mount(Some("devpts"), "/dev/pts", Some("devpts"), flags, Some(options))?;
            bind("/dev/pts/ptmx".as_ref(), "/dev/ptmx".as_ref())?;
        }
        Ok(())
    }

    /// The links that lead out of the hidden paths, as `~/.cache` does if the home is small.
    fn links_to_own_folders(&self) -> Vec<PathBuf> {
        let is_hidden_name =
            |path: &Path| path.iter().any(|name| name.as_bytes().starts_with(b"."));
        let folders = self.hiding.with_links.iter().filter_map(|folder| fs::read_dir(folder).ok());
        let paths = folders.flatten().flatten().map(|entry| entry.path());
        let links = paths.filter(|path| is_hidden_name(path) && path.is_symlink());
        let is_own_folder = |target: PathBuf| {
            let found = target.metadata();
            found.is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
                && !self.hiding.hidden.iter().any(|hidden| target.starts_with(hidden))
        };
        links.filter(|link| link.canonicalize().is_ok_and(is_own_folder)).collect()
    }

    /// Hides the owner's entries in a folder such as `/tmp`, as far as the task has asked to see
    /// them.
    pub(super) fn hide_temporary(&self, folder: &Path, needed: &[PathBuf]) -> io::Result<()> {
        let names = needed.iter().filter_map(|path| path.strip_prefix(folder).ok()?.iter().next());
        let mut entries: Vec<PathBuf> = names.map(|name| folder.join(name)).collect();
        if needed.iter().any(|path| path == folder) {
            entries.extend(fs::read_dir(folder)?.flatten().map(|entry| entry.path()));
        }

        let has_state = |entry: &Path| self.state.iter().any(|state| state.starts_with(entry));
        entries.retain(|entry| !has_state(entry) && self.is_to_hide(entry));
        entries.iter().try_for_each(|entry| self.hide(entry).map_err(cannot("hide", entry)))
    }

    /// Agents and editors have sockets with random names in `/tmp`, and Kerberos has its tickets
    /// there.
    fn is_to_hide(&self, path: &Path) -> bool {
        let Ok(found) = path.symlink_metadata() else { return false };
        let is_socket = |entry: fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_socket());

        if found.uid() != geteuid().as_raw() {
            false
        } else if self.hiding.is_strict {
            !found.is_symlink()
        } else if found.is_dir() {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.take(SEARCHED_ENTRIES_MAX).any(is_socket)
        } else {
            found.mode() & 0o077 == 0 || found.file_type().is_socket()
        }
    }

    fn hide(&self, path: &Path) -> io::Result<()> {
        let Some(place) = resolve(path)? else { return Ok(()) };
        let mut exceptions = Vec::new();
        for visible in &self.visible {
            let below =
                visible.path.strip_prefix(path).or_else(|_| visible.path.strip_prefix(&place));
            let Ok(below) = below else { continue };
            if below.as_os_str().is_empty() && (visible.is_writable || !place.is_dir()) {
                return Ok(());
            }
            // An open path may be missing, or on a disk that is not mounted at present.
            if let Ok(source) = open(&visible.path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) {
                exceptions.push((source, place.join(below), visible.is_writable));
            }
        }

        pin_parents(&place)?;
        if !place.is_dir() {
            return bind("/dev/null".as_ref(), &place);
        }
        if exceptions.iter().all(|(_, at, _)| *at != place) {
            // The cover cannot be listed, so that no program takes it for an empty data set.
            mount(Some("gpuvine"), &place, Some("tmpfs"), PLAIN, Some("size=4k,mode=111"))?;
            for (source, at, _) in &exceptions {
                with_umask(|| make_mount_point(source, at))?;
            }
            make_read_only(&place)?;
        }
        for (source, at, is_writable) in &exceptions {
            // Below another open path, a task may have put a link here.
            if resolve(at)?.as_ref() != Some(at) {
                continue;
            }
            bind(&path_of(source), at)?;
            if !is_writable {
                self.make_all_read_only(at)?;
            }
        }
        Ok(())
    }

    fn protect(&self, path: &Path) -> io::Result<()> {
        if self.visible.contains(&OpenPath { path: path.into(), is_writable: true }) {
            return Ok(());
        }
        let Some(place) = resolve(path)? else { return Ok(()) };
        pin_parents(&place)?;
        bind(&place, &place)?;
        make_read_only(&place)
    }

    /// Makes a mount read-only, with the mounts in it.
    fn make_all_read_only(&self, top: &Path) -> io::Result<()> {
        make_read_only(top)?;
        if !top.is_dir() {
            return Ok(());
        }
        for mount in mount_table::read()? {
            let is_of_task = self.state.iter().any(|state| mount.point.starts_with(state));
            if mount.point.starts_with(top) && !is_of_task {
                match make_read_only(&mount.point) {
                    Err(error) if is_unreachable(&error) => {}
                    result => result?,
                }
            }
        }
        Ok(())
    }
}

/// Tools such as pipx install a link to a program.
fn is_installer(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|file| file.is_file() && file.file_name() == path.file_name())
}

fn is_unreachable(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| UNREACHABLE.contains(&errno))
}

/// A path without its links, or `None` if a task can reach nothing there.
fn resolve(path: &Path) -> io::Result<Option<PathBuf>> {
    let error = match path.canonicalize() {
        Ok(place) => return Ok(Some(place)),
        Err(error) => error,
    };
    // A task could change the permissions of a closed folder that its account owns.
    let is_closed_by_others = || {
        let last = path.ancestors().find_map(|folder| folder.metadata().ok());
        last.is_some_and(|found| found.uid() != geteuid().as_raw())
    };
    match Errno::from_io_error(&error) {
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        Some(Errno::ACCESS) if is_closed_by_others() => Ok(None),
        _ => Err(error),
    }
}

/// Otherwise a task could rename a parent, and its next task would find the path uncovered. A mount
/// point cannot be renamed.
fn pin_parents(path: &Path) -> io::Result<()> {
    let can_be_renamed = |folder: &&Path| {
        folder.parent().is_some_and(|parent| access(parent, Access::WRITE_OK).is_ok())
    };
    // Each further mount of a folder would copy all mounts in that folder.
    let mounts = LazyCell::new(|| mount_table::read().unwrap_or_default());
    for folder in path.ancestors().skip(1).filter(can_be_renamed) {
        if mounts.iter().all(|mount| mount.point != folder) {
            bind(folder, folder)?;
        }
    }
    Ok(())
}

fn make_mount_point(source: &OwnedFd, at: &Path) -> io::Result<()> {
    if type_of(source)? == FileType::Directory {
        return fs::create_dir_all(at);
    }
    at.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create(at).map(drop)
}

fn cannot(action: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("cannot {action} {}: {error}", path.display()))
}
