//! Finds the folders of a git repository without starting git.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// Where git keeps a repository. The two folders differ only for a linked worktree.
pub(in crate::client) struct GitFolders {
    /// Has `HEAD` and the index.
    pub(super) own: PathBuf,
    /// Has the refs, the objects and the settings.
    pub(super) common: PathBuf,
}

impl GitFolders {
    /// `None` if `root` is not the topmost folder of a repository.
    pub(in crate::client) fn of(root: &Path) -> Option<Self> {
        let mut own = root.join(".git");
        if !own.metadata().ok()?.is_dir() {
            own = root.join(named_in(&own, b"gitdir: ")?);
        }
        let common = named_in(&own.join("commondir"), b"");
        let common = common.map_or_else(|| own.clone(), |common| own.join(common));
        own.join("HEAD").exists().then_some(Self { own, common })
    }

    /// The file with the rules for ignoring that are not committed.
    pub(in crate::client) fn exclude(&self) -> PathBuf {
        self.common.join("info/exclude")
    }
}

/// The path that follows a prefix in a file.
pub(super) fn named_in(file: &Path, prefix: &[u8]) -> Option<PathBuf> {
    let text = read_small(file)?;
    Some(OsStr::from_bytes(text.strip_prefix(prefix)?.trim_ascii_end()).into())
}

/// `None` for anything but a small regular file: reading a pipe would never end.
pub(super) fn read_small(file: &Path) -> Option<Vec<u8>> {
    file.metadata().ok().filter(|found| found.is_file() && found.len() < 1024 * 1024)?;
    fs::read(file).ok()
}
