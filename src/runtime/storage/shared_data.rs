//! Where a task finds data that it only reads.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::copies::PROJECT;
use super::task_folders::WORK;

/// What a task only reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedData {
    /// Its folder on the node.
    pub(crate) folder: ByteBuf,
    /// Where it appears in the copy of the project. There is an empty folder, or a link to it if
    /// tasks are not isolated.
    pub(crate) at: ByteBuf,
}

impl SharedData {
    pub(crate) fn new(folder: PathBuf, at: ByteBuf) -> Self {
        Self { folder: folder.into_os_string().into_vec().into(), at }
    }

    pub(crate) fn folder(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.folder))
    }

    /// Where the task finds it, relative to the folder of the task.
    pub(crate) fn place(&self) -> PathBuf {
        Path::new(WORK).join(PROJECT).join(OsStr::from_bytes(&self.at))
    }

    /// Whether it is what prepares the task, such as an image, and not data that the user named.
    #[cfg(target_os = "linux")]
    pub(crate) fn is_tool(&self) -> bool {
        self.at.starts_with(b".gpuvine-") && !self.is_of_hub()
    }

    pub(crate) fn is_of_hub(&self) -> bool {
        self.at.starts_with(crate::model::data::HUB.as_bytes())
    }

    /// Its folder, relative to that of a task. Supervisors cannot use its absolute path.
    pub(crate) fn seen_from(&self, task: &Path) -> io::Result<PathBuf> {
        let below = self.folder().strip_prefix(task.parent().unwrap_or(task));
        Ok(Path::new("..").join(below.map_err(io::Error::other)?))
    }

    /// Keeps it from being removed, for the task with this folder, which must be the current one.
    pub(crate) fn lock(&self, task: &Path) -> io::Result<File> {
        let folder = File::open(self.seen_from(task)?)?;
        folder.try_lock_shared()?;
        Ok(folder)
    }
}
