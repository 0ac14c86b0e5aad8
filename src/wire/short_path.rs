//! Paths of Unix sockets, which may have only 107 bytes.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

/// A path that fits into the address of a socket, for as long as this value lives.
#[derive(Debug)]
pub(crate) struct ShortPath {
    pub(crate) path: PathBuf,
    /// The folder, if the path leads through its descriptor.
    _folder: Option<File>,
}

impl ShortPath {
    /// The path of the socket with this name in a folder.
    pub(crate) fn new(folder: &Path, name: &str) -> io::Result<Self> {
        let path = folder.join(name);
        if path.as_os_str().len() < 100 || !cfg!(target_os = "linux") {
            return Ok(Self { path, _folder: None });
        }
        let folder = File::open(folder)?;
        let path = format!("/proc/self/fd/{}/{name}", folder.as_raw_fd()).into();
        Ok(Self { path, _folder: Some(folder) })
    }
}
