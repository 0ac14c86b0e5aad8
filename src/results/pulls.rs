//! Remembers the folders into which the user has pulled a job that was not submitted there. These
//! records are kept apart from the indexes, so they show that such a folder has lost its index.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::coverage::IndexMark;
use super::index::ResultIndex;
use super::indexes::{index_of, mark_index, start_index};
use crate::client::StateFolder;
use crate::content::hash;
use crate::fs::create_private_folder;
use crate::model::cbor;
use crate::model::time::WallTime;
use crate::{best_effort, clock};

/// The first pull into one folder. An index that covers this pull also covers the later ones.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FirstPull {
    pub(super) index: IndexMark,
    /// By the clock that gives files their times.
    pub(super) began: WallTime,
}

/// The index of a folder into which a job is about to be pulled. Blocks.
pub(crate) fn index_for_pull(root: &Path, job: &str) -> ResultIndex {
    start_index(root);
    let index = index_of(root);
    if index.job(job).is_none() {
        let pull = FirstPull { index: mark_index(root), began: clock::file_time() };
        best_effort::log("note the pull into", root, pull.save_unless_known());
    }
    index
}

impl FirstPull {
    /// Blocks.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir(StateFolder::Pulls.path()).into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(&entry.path()))
    }

    fn read(file: &Path) -> Option<Self> {
        cbor::decode(&fs::read(file).ok()?).ok()
    }

    fn save_unless_known(&self) -> io::Result<()> {
        let folder = StateFolder::Pulls.path();
        let key = cbor::encode(&(&self.index.root, self.index.birth));
        let path = folder.join(hash(&key).to_string());
        if Self::read(&path).is_some() {
            return Ok(());
        }

        create_private_folder(&folder)?;
        let mut file = File::create(path)?;
        file.write_all(&cbor::encode(self))?;
        file.sync_data()
    }
}
