//! Holds back the files of a checkpoint while one of them is not whole. Otherwise the user, or the
//! next attempt, would get a new model with an old optimizer.

use super::Collected;
use crate::content::checkpoint::{
    FILLED_WITHIN_SECS, folder_of, is_numbered, is_shard, is_state, step_of,
};
use crate::fs::logs::is_log;
use crate::fs::stamp::SECOND;
use crate::model::files::{Entry, Kind, is_in_or_at, split};

impl Collected {
    /// The files that were saved together with an unfinished one. `was_whole` says whether an
    /// earlier version of a file exists elsewhere.
    pub(super) fn saved_with(
        &self,
        unfinished: &[u8],
        was_whole: &dyn Fn(&[u8]) -> bool,
    ) -> Vec<Vec<u8>> {
        let Some((folder, open)) = folder_of(unfinished).zip(self.files.get(unfinished)) else {
            return Vec::new();
        };
        let from = self.files.range(folder.to_vec()..).map(|(_, entry)| entry);
        let files: Vec<&Entry> = from
            .take_while(|entry| entry.path.starts_with(folder))
            .filter(|entry| entry.kind != Kind::Folder && is_in_or_at(&entry.path, folder))
            .collect();

        // A file that is open all the time, such as a table of samples, must not hold back others.
        // The top of the project, and a folder with a log, have more than one checkpoint.
        let has_log = files.iter().any(|file| split(&file.path).0 == folder && is_log(&file.path));
        let is_overwritten = |path: &[u8]| !folder.is_empty() && was_whole(path);
        if !is_state(unfinished) && (has_log || !is_overwritten(unfinished)) {
            return Vec::new();
        }

        let since = open.modified.map(|time| time.saturating_sub(FILLED_WITHIN_SECS * SECOND));
        let companions = files.into_iter().filter(|Entry { path, modified, .. }| {
            let is_of_step = !is_numbered(path)
                || is_shard(path)
                || step_of(path).is_some() && step_of(path) == step_of(unfinished);
            folder_of(path) == Some(folder)
                && (is_state(path) || is_overwritten(path))
                && is_of_step
                && *modified >= since
                && !self.growing.contains(path)
        });
        companions.map(|entry| entry.path.to_vec()).filter(|path| path != unfinished).collect()
    }
}
