//! Lets a task create files in the folders of its data, without changing them for other tasks.
//!
//! The data is the lower layer of an overlay, which the kernel never writes to. The upper layer is
//! a scratch folder of the task.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};

use super::mounts::{give, make_own};
use super::scratch;
use crate::runtime::os::account::Account;

/// Most folders and lock files of the data that become writable, the topmost first. Each delays the
/// start by some microseconds.
const WRITABLE_MAX: usize = 10_000;

/// Mounts `data` at `place`. `number` tells the overlays of one task apart.
///
/// # Errors
/// Without root before Linux 5.11, and if the state folder is on NFS or on another overlay.
pub(super) fn mount_writable(
    data: &Path,
    place: &Path,
    number: usize,
    account: Option<&Account>,
) -> io::Result<()> {
    let upper = scratch(&format!("data.{number}"))?;
    let work = scratch(&format!("work.{number}"))?;
    give(&upper, account, 0o755)?;
    copy_folders(data, &upper, account)?;
    // All three are relative paths that this program has chosen, so none has a comma.
    let [data, upper, work] = [data, &upper, &work].map(Path::display);
    let mut options = format!("lowerdir={data},upperdir={upper},workdir={work}");
    if !rustix::process::geteuid().is_root() {
        options.push_str(",userxattr");
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let overlay = |options: &str| mount(Some("data"), place, Some("overlay"), flags, Some(options));
    // With these two features, a renamed file or folder would have no content in the upper layer.
    options.push_str(",metacopy=off,redirect_dir=nofollow");
    // Without `volatile` (Linux 5.10), the end of an overlay flushes the whole file system.
    Ok(overlay(&format!("{options},volatile")).or_else(|_| overlay(&options))?)
}

/// Creates the folders and the empty lock files of the data in the upper layer. An overlay takes
/// permissions from there, and those of the data allow no writing.
fn copy_folders(data: &Path, upper: &Path, account: Option<&Account>) -> io::Result<()> {
    let mut folders = VecDeque::from([PathBuf::new()]);
    let mut made = 0;
    while let Some(folder) = folders.pop_front() {
        for entry in fs::read_dir(data.join(&folder))? {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            let is_empty = || entry.metadata().is_ok_and(|it| it.is_file() && it.len() == 0);
            if entry.file_type()?.is_dir() {
                make_own(&upper.join(&path), account)?;
                folders.push_back(path);
            } else if path.extension().is_some_and(|end| end == "lock") && is_empty() {
                File::create_new(upper.join(&path))?;
                give(&upper.join(&path), account, 0o644)?;
            } else {
                continue;
            }
            made += 1;
            if made == WRITABLE_MAX {
                return Ok(());
            }
        }
    }
    Ok(())
}
