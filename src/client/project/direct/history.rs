//! Remembers which contents of a folder were sent directly. The daemon lacks them, but they do not
//! count as new again: neither for `--upload-max`, nor in what the user is told.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::client::project::hashes::{cache, remember};
use crate::model::files::Manifest;

/// The list for one folder. `None` if the user has no home directory.
pub(in crate::client::project) struct History(Option<PathBuf>);

impl History {
    pub(in crate::client::project) fn of(root: &Path) -> Self {
        Self(cache(root).map(|hashes| hashes.with_extension("sent")))
    }

    /// Those of these entries whose contents the last direct transfer did not have.
    pub(in crate::client::project) fn new_among(
        &self,
        manifest: &Manifest,
        entries: &[u32],
    ) -> Vec<u32> {
        let listed = self.0.as_ref().and_then(|list| fs::read(list).ok()).unwrap_or_default();
        let known: HashSet<&[u8; 32]> = listed.as_chunks().0.iter().collect();
        let is_new = |index: &u32| {
            manifest.content(*index).is_some_and(|(content, _)| !known.contains(&content.0))
        };
        entries.iter().copied().filter(is_new).collect()
    }

    pub(in crate::client::project) fn save(&self, manifest: &Manifest) {
        let contents = manifest.entries.iter().filter_map(|entry| entry.kind.content());
        let listed: Vec<u8> = contents.flat_map(|(content, _)| content.0).collect();
        if let Some(list) = &self.0 {
            // Without the list, the next submission counts all files as new.
            let _ = remember(list, &listed);
        }
    }
}
