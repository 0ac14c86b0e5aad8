//! The owners and the permissions of files that arrive.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, FileType, Gid, Mode, Uid, chmodat, fchmod, fchown, statat};

use super::Destination;
use crate::model::files::Kind;

impl Destination {
    /// Gives a new file or folder to its owner. Not by its name, which may lead to another file by
    /// now.
    pub(super) fn give(&self, new: &OwnedFd) -> io::Result<()> {
        let Some((user, group)) = self.owner else { return Ok(()) };
        Ok(fchown(new, Some(Uid::from_raw(user)), Some(Gid::from_raw(group)))?)
    }

    /// Sets the permissions of a new file from those of the one that it will replace, if any.
    pub(super) fn follow_permissions(
        &self,
        folder: &OwnedFd,
        name: &[u8],
        kind: &Kind,
        new: &OwnedFd,
    ) -> io::Result<()> {
        if self.guard.is_none() {
            return self.keep_permissions(folder, name, new);
        }
        if let Some([_, mode]) = changed(folder, name, kind) {
            // Some file systems have no permissions.
            let _ = fchmod(new, mode);
        }
        Ok(())
    }

    /// Gives a new file the permissions of the one that it will replace, as `cp` does.
    fn keep_permissions(&self, folder: &OwnedFd, name: &[u8], new: &OwnedFd) -> io::Result<()> {
        let Ok(old) = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) else { return Ok(()) };
        if FileType::from_raw_mode(old.st_mode) != FileType::RegularFile {
            return Ok(());
        }
        if self.owner.is_none() {
            // Only root can give files away.
            let (user, group) = (Uid::from_raw(old.st_uid), Gid::from_raw(old.st_gid));
            let _ = fchown(new, Some(user), Some(group));
        }
        Ok(fchmod(new, Mode::from_raw_mode(old.st_mode & 0o777))?)
    }
}

/// The permissions of a file here, and those that it has after the changes of a job. Only two
/// things travel: whether it is executable, and whether it is private.
pub(super) fn changed(folder: &OwnedFd, name: &[u8], kind: &Kind) -> Option<[Mode; 2]> {
    let Kind::File { executable, private, .. } = *kind else { return None };
    let found = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    let old = found.st_mode & 0o777;
    let mode = match (private, old & 0o004 == 0) {
        (true, false) => old & 0o700,
        // The job may have written the file anew, with the umask of its node.
        (false, true) => {
            old | allowed(folder).unwrap_or(0) & if executable { 0o055 } else { 0o044 }
        }
        _ => old,
    };
    let mode = match (executable, old & 0o100 != 0) {
        (true, false) => mode | (mode & 0o444) >> 2,
        (false, true) => mode & !0o111,
        _ => mode,
    };
    FileType::from_raw_mode(found.st_mode).is_file().then(|| [old, mode].map(Mode::from_raw_mode))
}

/// Applies those changes to a file that keeps its inode. Returns whether there were any.
pub(super) fn update(folder: &OwnedFd, name: &[u8], kind: &Kind) -> bool {
    let modes = changed(folder, name, kind).filter(|[old, new]| old != new);
    modes.is_some_and(|[_, new]| chmodat(folder, name, new, AtFlags::empty()).is_ok())
}

/// The permissions that new files in a folder can get. `umask(2)` would change them meanwhile.
fn allowed(folder: &OwnedFd) -> Option<rustix::fs::RawMode> {
    let name = crate::fs::stamp::new_name("mode");
    rustix::fs::mkdirat(folder, &name[..], Mode::from_raw_mode(0o777)).ok()?;
    let found = statat(folder, &name[..], AtFlags::SYMLINK_NOFOLLOW);
    rustix::fs::unlinkat(folder, name, AtFlags::REMOVEDIR).ok()?;
    Some(found.ok()?.st_mode)
}
