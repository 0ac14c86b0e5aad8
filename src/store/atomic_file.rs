//! Replaces small files atomically, even if the power fails, and swaps the names of two files.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::best_effort;

/// Replaces the contents of a file. Returns when the new contents are on disk.
///
/// The old contents stay in a second file, which is overwritten the next time. Without it, a daemon
/// that starts on a full disk would have no room for a new file.
///
/// # Errors
/// If the disk fails. The file then has either its old or its new contents.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::options().write(true).create(true).truncate(false).open(&new)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    if exchange(&new, path).is_err() {
        // The file did not exist yet, or the file system does not support this.
        fs::rename(&new, path)?;
        // Reserves space for the next time, if possible.
        best_effort::write(&new, bytes);
    }
    // The rename is on disk only after the folder was flushed.
    match path.parent() {
        Some(folder) => File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}

/// Like [`replace`], for a file that people edit, too: a link to it and its mode stay, and no old
/// contents are left. Only its owner can read a new one.
pub(crate) fn replace_edited(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let new = path.with_added_extension(format!("{}.new", std::process::id()));
    let written = File::options().write(true).create_new(true).mode(0o600).open(&new);
    let written = written.and_then(|mut file| {
        if let Ok(old) = path.metadata() {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&new, &path)
    });
    written.inspect_err(|_| best_effort::remove_file(&new))?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

/// Swaps the names of two files.
#[cfg(target_os = "linux")]
fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}

#[cfg(not(target_os = "linux"))]
fn exchange(_: &Path, _: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
