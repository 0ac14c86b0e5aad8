//! Stores the ignore rules of a project each time that a submission or a `sync` finds them changed.
//!
//! Each version is one file, whose name is its position in the log and a random token. No clock
//! orders the versions, and several processes can add to the log without a lock.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::rules::GIT;
use crate::best_effort;
use crate::client::folders::{StateFolder, or_temporary};
use crate::content::hash;
use crate::fs::create_private_folder;
use crate::model::cbor;

/// So many versions of a project's rules are kept.
const VERSIONS_MAX: usize = 1_000;

/// Takes the place of rules that cannot be read.
pub(super) const MATCH_ALL: &str = "*";

/// The path and the text of each file with rules, in the order in which they apply.
pub(super) type RuleFiles = Vec<(OsString, String)>;

/// Identifies one version of the rules. No version in a log has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct VersionId {
    /// Two processes that add a version at once may use the same position.
    position: u64,
    /// Tells those versions apart, and also the versions of a log that was deleted and begun again.
    token: u64,
}

/// The versions that the log of one project had when it was opened. All methods block.
pub(crate) struct RuleLog {
    folder: PathBuf,
    ids: BTreeSet<VersionId>,
}

impl RuleLog {
    pub(crate) fn of(root: &Path) -> Self {
        Self::in_folder(or_temporary(usual_folder(root)))
    }

    /// The logs that count for a project. There are two if the home directory is read-only.
    pub(super) fn all_of(root: &Path) -> Vec<Self> {
        let folders = BTreeSet::from([usual_folder(root), or_temporary(usual_folder(root))]);
        folders.into_iter().map(Self::in_folder).collect()
    }

    fn in_folder(folder: PathBuf) -> Self {
        let entries = fs::read_dir(&folder).into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| VersionId::parse(entry.file_name().to_str()?));
        Self { ids: ids.collect(), folder }
    }

    /// The latest version. An empty log gets a version without rules, so that a job notices if the
    /// log is deleted later. `None` if the log cannot be written.
    pub(crate) fn latest_or_begin(mut self) -> Option<VersionId> {
        if self.ids.is_empty() {
            self.add(&RuleFiles::new());
        }
        self.latest()
    }

    fn latest(&self) -> Option<VersionId> {
        self.ids.last().copied()
    }

    pub(super) fn has(&self, id: VersionId) -> bool {
        self.ids.contains(&id)
    }

    /// The versions that may be later than `start`. If the log lacks `start`, all of them may be.
    pub(super) fn after(&self, start: Option<VersionId>) -> impl Iterator<Item = VersionId> {
        let start = start.filter(|start| self.has(*start)).unwrap_or_default();
        self.ids.iter().copied().filter(move |id| id.position >= start.position && *id != start)
    }

    /// A version that was dropped or damaged may have had any rule, so it matches everything.
    pub(super) fn read(&self, id: VersionId) -> RuleFiles {
        let files = fs::read(self.path_of(id)).ok().and_then(|bytes| cbor::decode(&bytes).ok());
        files.unwrap_or_else(unknown_rules)
    }

    /// Stores the present rules unless they are the latest version, and returns their id.
    pub(super) fn add(&mut self, files: &RuleFiles) -> VersionId {
        let latest = self.latest();
        if let Some(unchanged) = latest.filter(|id| self.read(*id) == *files) {
            return unchanged;
        }

        let position = latest.unwrap_or_default().position.saturating_add(1);
        let id = VersionId { position, token: rand::random() };
        let stored = self.write(id, files).and_then(|()| self.shorten(VERSIONS_MAX));
        best_effort::log("store the ignore rules in", &self.folder, stored);
        id
    }

    fn write(&mut self, id: VersionId, files: &RuleFiles) -> io::Result<()> {
        create_private_folder(&self.folder)?;
        let unfinished = self.path_of(id).with_extension("new");
        let mut file = File::create_new(&unfinished)?;
        file.write_all(&cbor::encode(files))
            .and_then(|()| file.sync_data())
            .and_then(|()| fs::rename(&unfinished, self.path_of(id)))
            .inspect_err(|_| best_effort::remove_file(&unfinished))?;
        self.ids.insert(id);
        Ok(())
    }

    /// Drops all but the latest versions. An empty file stays in the place of the dropped ones.
    fn shorten(&self, kept: usize) -> io::Result<()> {
        let mut dropped = self.ids.iter().rev().skip(kept).map(|id| self.path_of(*id));
        if let Some(last) = dropped.next() {
            File::create(last)?;
        }
        dropped.for_each(best_effort::remove_file);
        Ok(())
    }

    fn path_of(&self, VersionId { position, token }: VersionId) -> PathBuf {
        self.folder.join(format!("{position}-{token}"))
    }
}

pub(super) fn unknown_rules() -> RuleFiles {
    vec![(GIT.into(), MATCH_ALL.into())]
}

fn usual_folder(root: &Path) -> PathBuf {
    StateFolder::Ignored.path().join(format!("{}.rules", hash(root.as_os_str().as_bytes())))
}

impl VersionId {
    /// Stands for a version whose id is lost. No log has it.
    pub(super) const LOST: Self = Self { position: 0, token: 1 };

    fn parse(name: &str) -> Option<Self> {
        let (position, token) = name.split_once('-')?;
        Some(Self { position: position.parse().ok()?, token: token.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> RuleFiles {
        vec![(GIT.into(), text.into())]
    }

    fn texts_after(folder: &Path, start: VersionId) -> BTreeSet<String> {
        let log = RuleLog::in_folder(folder.into());
        log.after(Some(start)).flat_map(|id| log.read(id)).map(|(_, text)| text).collect()
    }

    #[test]
    fn only_a_change_is_a_new_version() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = RuleLog::in_folder(folder.path().into());
        let ids = ["a", "b", "b", "a"].map(|text| log.add(&rules(text)));
        assert_eq!(Vec::from_iter(log.after(None)), [ids[0], ids[1], ids[3]]);
        assert_eq!(texts_after(folder.path(), ids[2]), ["a".into()].into());
    }

    #[test]
    fn each_of_two_versions_that_were_added_at_once_may_be_the_later_one() {
        let folder = tempfile::tempdir().unwrap();
        let [mut one, mut other] = [(); 2].map(|()| RuleLog::in_folder(folder.path().into()));
        let first = one.add(&rules("a"));
        let second = other.add(&rules("b"));
        assert_eq!(texts_after(folder.path(), first), ["b".into()].into());
        assert_eq!(texts_after(folder.path(), second), ["a".into()].into());
    }

    #[test]
    fn all_versions_of_a_log_that_was_begun_again_are_later() {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut deleted = RuleLog::in_folder(old.path().into());
        let [_, start] = ["a", "b"].map(|text| deleted.add(&rules(text)));
        RuleLog::in_folder(new.path().into()).add(&rules("c"));
        assert_eq!(texts_after(new.path(), start), ["c".into()].into());
    }

    #[test]
    fn dropped_versions_match_everything_for_the_jobs_before_them() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = RuleLog::in_folder(folder.path().into());
        let ids = ["a", "b", "c", "d"].map(|text| log.add(&rules(text)));
        log.shorten(1).unwrap();
        assert_eq!(texts_after(folder.path(), ids[0]), [MATCH_ALL.into(), "d".into()].into());
        assert_eq!(texts_after(folder.path(), ids[2]), ["d".into()].into());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }
}
