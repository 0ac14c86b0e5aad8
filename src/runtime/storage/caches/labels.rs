//! Says whose a home or cache is. The names of those folders are hashes, and tasks can change what
//! is in them, so the labels have a folder of their own.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{make, parse};
use crate::runtime::storage::task_state::{load, save};

const LABELS: &str = "labels";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) user: String,
    /// Also set for a shared path. [`UserFolder`](super::UserFolder) tells the kinds apart.
    pub(crate) is_home: bool,
}

impl Label {
    /// The file with the label in the folder of a shared path, of which tasks get only a part.
    pub(crate) const INSIDE: &str = "label";

    fn path(folder: &Path) -> Option<PathBuf> {
        if super::is_live(folder) {
            return Some(folder.join(Self::INSIDE));
        }
        let (name, _) = parse(folder.file_name()?.to_str()?);
        Some(folder.parent()?.with_file_name(LABELS).join(name))
    }

    pub(crate) fn of(folder: &Path) -> Option<Self> {
        load(&Self::path(folder)?).ok()
    }

    /// If a label cannot be saved, the next task of its user tries again.
    pub(super) fn save(&self, folder: &Path) {
        if let (None, Some(path)) = (Self::of(folder), Self::path(folder)) {
            let _ = path.parent().map_or(Ok(()), make).and_then(|()| save(&path, self));
        }
    }
}
