//! Tells the scope of a download (`results/scope.rs`) what the user's directory has.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;

use rustix::fs::{FileType, Stat};

use super::Destination;
use crate::content::checkpoint::{is_state, letters};
use crate::fs::kinds::extension;
use crate::fs::stamp::is_folder;
use crate::model::files::{Entry, FileHash, Kind, Manifest, ancestors, split};
use crate::model::results::{NEW_BYTES_MAX, NEW_FILES_MAX};
use crate::results::limits;
use crate::results::scope::{Budget, Directory, Here, Reason, Scope};

struct Survey<'a> {
    destination: &'a Destination,
    /// The paths that the job has deleted.
    removed: BTreeSet<&'a [u8]>,
    /// The size of the largest model in each series, such as `step-1/model` and `step-2/model`.
    largest: BTreeMap<Vec<u8>, u64>,
    /// The contents of the downloaded programs that the job has deleted.
    removed_programs: BTreeSet<FileHash>,
}

/// All methods block.
impl Destination {
    pub(super) fn scope(&self) -> Scope {
        self.guard.as_ref().map(|guard| guard.scope).unwrap_or_default()
    }

    /// The destination for those of these results that the scope lets through.
    pub(super) fn sorting(self, results: &Manifest) -> Self {
        let mut largest = BTreeMap::<_, u64>::new();
        if self.interrupted.is_some() && self.scope() == Scope::Plain {
            for Entry { path, kind, .. } in
                results.entries.iter().filter(|entry| is_state(&entry.path))
            {
                let size = largest.entry(letters(path)).or_default();
                *size = kind.content().map_or(0, |(_, size)| size).max(*size);
            }
        }
        let spent = self.guard.as_ref().map(|guard| guard.spent).unwrap_or_default();
        let budget = Budget {
            bytes: limits::bytes(NEW_BYTES_MAX).saturating_sub(spent.bytes),
            files: limits::files(NEW_FILES_MAX).saturating_sub(spent.files),
        };
        let removed = results.removed.iter().map(|path| path.as_slice()).collect();
        let mut removed_programs = BTreeSet::new();
        if self.scope() == Scope::Agreed {
            removed_programs
                .extend(results.removed.iter().filter_map(|path| self.downloaded_program(path)));
        }
        let survey = Survey { destination: &self, removed, largest, removed_programs };
        let left = self.scope().sort(results, &survey, budget);

        for (path, reason) in &left {
            tracing::debug!(path = ?String::from_utf8_lossy(path), ?reason, "left on its node");
        }
        Self { left_on_node: Arc::new(left), ..self }
    }

    /// The content of an executable file that is as a download has left it.
    fn downloaded_program(&self, path: &[u8]) -> Option<FileHash> {
        let found = self.look(path).filter(is_executable)?;
        self.is_unedited_download(path, &found).then(|| self.content(path, &found))?
    }

    pub(super) fn admits(&self, entry: &Entry) -> bool {
        !self.left_on_node.contains_key(entry.path.as_slice())
    }

    /// Whether the scope lets the job's deletion of a path through.
    pub(super) fn admits_deletion(&self, path: &[u8]) -> bool {
        self.scope() == Scope::Named || self.scope().deletes(path, self.here(path))
    }

    pub(super) fn here(&self, path: &[u8]) -> Here {
        let Some(found) = self.look(path) else { return Here::Nothing };
        if is_folder(&found) {
            Here::Obstacle
        } else if self.is_unedited_download(path, &found) {
            Here::Download
        } else if is_executable(&found) {
            Here::OwnProgram
        } else {
            Here::OwnFile
        }
    }

    /// The programs that stay on their node, and that have arrived here while they were being
    /// built. Such a copy cannot run, and would keep the next job from building it again.
    pub(crate) fn unfinished_programs(&self) -> BTreeSet<Vec<u8>> {
        let (latest, left) = self.latest();
        let kept = left.iter().filter(|(_, reason)| **reason == Some(Reason::Code));
        let programs = kept.filter(|(path, _)| latest.find(path).is_some_and(is_built_program));
        programs.map(|(path, _)| path.clone()).filter(|path| self.is_own(path)).collect()
    }
}

impl Survey<'_> {
    /// Whether what is in the way of a path goes first, because the job has deleted it.
    fn makes_way(&self, path: &[u8]) -> bool {
        self.destination.scope() == Scope::Agreed
            && ancestors(path).any(|above| {
                self.removed.contains(above) && self.destination.admits_deletion(above)
            })
    }
}

impl Directory for Survey<'_> {
    fn here(&self, Entry { path, kind, .. }: &Entry) -> Here {
        let is_folder = *kind == Kind::Folder;
        let folder = self.destination.folder(if is_folder { path } else { split(path).0 }, false);
        let here = match folder {
            Err(error) if error.kind() != ErrorKind::NotFound => Here::Obstacle,
            Ok(_) if !is_folder => self.destination.here(path),
            _ => Here::Nothing,
        };
        if here == Here::Obstacle && self.makes_way(path) { Here::Nothing } else { here }
    }

    fn has_same(&self, entry: &Entry) -> bool {
        let is_program = matches!(entry.kind, Kind::File { executable: true, .. });
        let has_mode =
            !is_program || self.destination.look(&entry.path).as_ref().is_some_and(is_executable);
        self.destination.holds(entry) && has_mode
    }

    fn is_cut(&self, entry: &Entry) -> bool {
        let Some(interrupted) = self.destination.interrupted else { return false };
        let largest = self.largest.get(&letters(&entry.path));
        largest.is_some_and(|largest| interrupted.has_cut(entry, *largest))
    }

    fn is_renamed(&self, entry: &Entry) -> bool {
        entry.kind.content().is_some_and(|(content, _)| self.removed_programs.contains(&content))
    }
}

fn is_executable(found: &Stat) -> bool {
    FileType::from_raw_mode(found.st_mode).is_file() && found.st_mode & 0o100 != 0
}

/// A linker makes its output executable only after it has written it.
fn is_built_program(Entry { path, kind, .. }: &Entry) -> bool {
    matches!(kind, Kind::File { executable: true, .. }) && extension(path).is_empty()
}
