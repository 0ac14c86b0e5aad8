//! The directories in which the commands of a user keep their state and their caches.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::DEMO;

/// The user's directory for the state of programs.
pub(crate) fn state_home() -> PathBuf {
    user_folder("XDG_STATE_HOME", ".local/state").unwrap_or_else(|| "/.local/state".into())
}

/// One of the user's base directories: the value of its variable, or else its usual place in the
/// home directory. In the shell of `gpuvine demo`, the demo's directory replaces both.
pub(crate) fn user_folder(variable: &str, in_home: &str) -> Option<PathBuf> {
    let path = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    if let Some(demo) = path(DEMO) {
        return Some(demo.join(in_home));
    }
    path(variable).or_else(|| Some(env::home_dir()?.join(in_home)))
}

/// The usual folder if it can be written, and else one with its name in the temporary directory.
/// The sandbox of a coding agent has a read-only home directory.
pub(super) fn or_temporary(usual: PathBuf) -> PathBuf {
    let elsewhere = || Some(own_temporary_folder()?.join(usual.file_name()?));
    if is_read_only(&usual) { elsewhere().unwrap_or(usual) } else { usual }
}

/// Whether the user may neither write to a folder nor create it.
fn is_read_only(folder: &Path) -> bool {
    let mut answers = folder.ancestors().map(|folder| access(folder, Access::WRITE_OK));
    let nearest = answers.find(|answer| *answer != Err(Errno::NOENT));
    matches!(nearest, Some(Err(Errno::ROFS | Errno::ACCESS)))
}

/// A folder in the temporary directory. `None` if another account could have put files into it.
fn own_temporary_folder() -> Option<PathBuf> {
    let user = geteuid().as_raw();
    let folder = env::temp_dir().join(format!("gpuvine-cache-{user}"));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder).ok()?;

    let found = folder.symlink_metadata().ok()?;
    (found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0).then_some(folder)
}
