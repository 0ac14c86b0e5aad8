//! Decides whether the files of a shared path were read as they were at one moment.
//!
//! The folder is searched before and after its files are read, and must not differ. SQLite
//! databases and logs may change meanwhile, because each of them is useful by itself.

use serde_bytes::ByteBuf;

use super::{CollectError, Collected, Source};
use crate::content::selection::Selection;
use crate::content::sqlite::Database;
use crate::fs::logs::is_log;
use crate::model::compat::reasons::Omission;
use crate::model::files::{Kind, Manifest, database_of};

impl Source {
    /// Works like [`Self::read`], but takes no file at all if one is being written. That file is
    /// then named as left out, and the other end keeps its earlier backup. Blocks.
    pub(crate) fn read_backup(
        &self,
        found: &mut Collected,
        selection: &Selection,
        go_on: impl FnMut(u64) -> bool,
    ) -> Result<Manifest, CollectError> {
        let before = found.files.clone();
        found.is_backup = true;
        let manifest = self.read(found, go_on)?;
        let after = self.find(selection)?.files;
        let may_change = |path: &ByteBuf| {
            let database = database_of(path).unwrap_or(path);
            is_log(path)
                || found.growing.contains(path)
                || Database::open(&self.top.folder, database, self.owner).is_some()
        };
        let open = found
            .left_out
            .iter()
            .filter(|(_, why)| Omission::parse(why) == Omission::BeingWritten)
            .map(|omitted| &omitted.0);
        let changed = before.iter().chain(&after).filter(|(path, entry)| {
            entry.kind != Kind::Folder
                && before.get(*path) != after.get(*path)
                && !may_change(&entry.path)
        });
        let Some(path) = open.chain(changed.map(|(_, entry)| &entry.path)).next().cloned() else {
            // A growing file replaces that of an earlier backup, also if it was begun again.
            return Ok(Manifest { growing: Vec::new(), ..manifest });
        };
        *found = Collected::default();
        found.leave_out(&path, Omission::BEING_WRITTEN);
        Ok(Manifest::default())
    }
}
