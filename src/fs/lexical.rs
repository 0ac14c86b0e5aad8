//! Works on the text of a path, without asking the file system.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

/// A path without `.` and `..`. Installers remove them without looking for links.
pub(crate) fn normalized(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = plain.pop(),
            Component::CurDir => {}
            _ => plain.push(part),
        }
    }
    plain
}

/// The path of a file from the top of a folder, such as its project.
pub(crate) fn path_in<'a>(root: &Path, file: &'a Path) -> &'a [u8] {
    file.strip_prefix(root).unwrap_or(file).as_os_str().as_bytes()
}
