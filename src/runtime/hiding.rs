//! What a task must not see of the machine. The daemon chooses the paths, and the task's supervisor
//! covers them.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The paths that are hidden from one task. They need not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hiding {
    /// Files, sockets and folders, each before the folders that contain it.
    pub(crate) hidden: Vec<PathBuf>,
    /// Folders whose links count as hidden paths if they lead to folders of the same account.
    /// In a home directory, only links with hidden names count.
    #[serde(default)]
    pub(crate) with_links: Vec<PathBuf>,
    /// Exceptions in the hidden paths.
    pub(crate) open: Vec<OpenPath>,
    /// The open paths that the owner has not chosen. Each counts only if it leads to a file with
    /// its own name, because an earlier task may have put a link there.
    pub(crate) installers: Vec<PathBuf>,
    /// Folders with programs that the node's owner runs.
    pub(crate) read_only: Vec<PathBuf>,
    /// Folders whose entries stay as they are at the task's start. A hidden entry would lose its
    /// cover if it were replaced.
    pub(crate) frozen: Vec<PathBuf>,
    /// Whether the task is also kept from the owner's terminals, desktop and temporary files.
    pub(crate) is_strict: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OpenPath {
    pub(crate) path: PathBuf,
    pub(crate) is_writable: bool,
}

impl Hiding {
    /// Whether a path is hidden, judged by its name. This serves early refusals and messages; the
    /// supervisor's mounts also cover links.
    pub(crate) fn hides(&self, path: &Path) -> bool {
        let is_open_in = |hidden: &Path| {
            self.open
                .iter()
                .any(|open| open.path.starts_with(hidden) && path.starts_with(&open.path))
        };
        self.hidden.iter().any(|hidden| path.starts_with(hidden) && !is_open_in(hidden))
    }
}
