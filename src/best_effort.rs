//! File operations whose failure does not stop the caller, such as the removal of a temporary
//! file. A failure is logged with its path and its caller.

use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt as _;
use std::panic::Location;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{AtFlags, unlinkat};

#[track_caller]
pub(crate) fn remove_file(path: impl AsRef<Path>) {
    remove_with(path.as_ref(), |path| fs::remove_file(path));
}

#[track_caller]
pub(crate) fn remove_dir_all(path: impl AsRef<Path>) {
    remove_with(path.as_ref(), |path| fs::remove_dir_all(path));
}

/// Removes a file in an open directory.
#[track_caller]
pub(crate) fn unlink(folder: impl AsFd, name: impl AsRef<[u8]>) {
    let name = Path::new(OsStr::from_bytes(name.as_ref()));
    remove_with(name, |name| Ok(unlinkat(folder, name, AtFlags::empty())?));
}

/// Removes a path with the given function. A path that does not exist is no failure.
#[track_caller]
pub(crate) fn remove_with(path: &Path, remove: impl FnOnce(&Path) -> io::Result<()>) {
    match remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => log("remove", path, result),
    }
}

#[track_caller]
pub(crate) fn write(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) {
    log("write", path.as_ref(), fs::write(&path, contents));
}

#[track_caller]
pub(crate) fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    log("rename", from.as_ref(), fs::rename(&from, to));
}

/// Logs the failure of any other operation. `verb` says what was tried with the path.
#[track_caller]
pub(crate) fn log(verb: &str, path: &Path, result: io::Result<()>) {
    let caller = Location::caller();
    if let Err(error) = result {
        tracing::debug!(%caller, "ignored: cannot {verb} {path:?}: {error}");
    }
}
