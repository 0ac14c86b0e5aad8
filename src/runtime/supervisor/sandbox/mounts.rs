//! Mounts of files and folders that are open, so that nobody can replace them by links meanwhile.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, StatVfsMountFlags, StatxFlags, openat, readlinkat, statvfs,
    statx,
};

use crate::runtime::os::account::Account;

/// Opens a name in a folder without reading it. A link is opened itself.
pub(super) fn open_entry(folder: impl AsFd, name: &OsStr) -> io::Result<OwnedFd> {
    Ok(openat(folder, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

/// A path that leads to an open file.
pub(super) fn path_of(file: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The type of an open file. Does not ask the server of a network file system, which may be dead.
pub(super) fn type_of(file: &OwnedFd) -> io::Result<FileType> {
    let mode =
        match statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE) {
            Ok(found) => found.stx_mode.into(),
            // Linux before 4.11.
            Err(_) => rustix::fs::fstat(file)?.st_mode,
        };
    Ok(FileType::from_raw_mode(mode))
}

/// Makes a file or a folder visible in another place, with all mounts in it.
pub(super) fn bind(from: &Path, to: &Path) -> io::Result<()> {
    Ok(mount(Some(from), to, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?)
}

/// Makes one mount read-only.
pub(super) fn make_read_only(point: &Path) -> io::Result<()> {
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    flags |= MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    if statvfs(point).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::NOEXEC)) {
        // Without root, it cannot be taken away.
        flags |= MsFlags::MS_NOEXEC;
    }
    Ok(mount(None::<&str>, point, None::<&str>, flags, None::<&str>)?)
}

/// Makes an entry of a folder visible under the same name in another folder, which is new. Does
/// nothing if this process cannot open the entry.
pub(super) fn show_entry(folder: &OwnedFd, name: &OsStr, into: &Path) -> io::Result<()> {
    let found = open_entry(folder, name).and_then(|entry| Ok((type_of(&entry)?, entry)));
    let Ok((kind, entry)) = found else { return Ok(()) };
    let to = into.join(name);
    match kind {
        FileType::Symlink => {
            let target = readlinkat(&entry, "", Vec::new())?;
            return symlink(OsStr::from_bytes(target.as_bytes()), to);
        }
        FileType::Directory => fs::create_dir(&to)?,
        _ => drop(File::create_new(&to)?),
    }
    bind(&path_of(&entry), &to)
}

/// Creates a folder that belongs to the task's user, regardless of the daemon's umask.
pub(super) fn make_own(folder: &Path, account: Option<&Account>) -> io::Result<()> {
    fs::create_dir(folder)?;
    give(folder, account, 0o755)
}

/// Gives a new file or folder to the task's user.
pub(super) fn give(path: &Path, account: Option<&Account>, mode: u32) -> io::Result<()> {
    account.map_or(Ok(()), |account| chown(path, Some(account.uid), Some(account.gid)))?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}
