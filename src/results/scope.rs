//! Decides which files of a job are downloaded without `gpuvine pull`. All others are kept on their
//! node, and the account names them.
//!
//! A node may lie, and a new `conftest.py` or `.envrc` would run on the user's machine. So no
//! hidden file, program or source file is written or deleted unless `--out` names it, or a
//! checkpoint has it.

mod names;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(crate) use self::names::{is_by_product, is_from_outside};
use self::names::{is_part_of_checkpoint, reason_of_name};
use crate::content::checkpoint::{LARGE_FILE, folder_of, is_state, is_step};
use crate::fs::kinds::{is_binary_data, is_data, is_hidden};
use crate::model::files::{Entry, Kind, Manifest, ancestors, split};
use crate::model::folder::resolve;
use crate::model::order::Order as _;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// `--out` or `gpuvine pull` has named the results.
    #[default]
    Named,
    /// The user has agreed that all changes of the job come back.
    Agreed,
    /// Only new files and unedited downloads are written or deleted, within a [`Budget`].
    Plain,
}

/// Why a file is kept on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Reason {
    TooMuch,
    /// The path has a file of the user.
    Yours,
    Cut,
    Outside,
    Code,
    Installed,
}

impl Reason {
    /// Whether the next job gets such a file from its node, as it would find the file locally.
    pub(crate) const fn goes_to_next_job(self) -> bool {
        matches!(self, Self::TooMuch | Self::Code)
    }
}

/// The most that a job without `--out` downloads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Budget {
    pub(crate) bytes: u64,
    pub(crate) files: usize,
}

/// What the user's machine has at the path of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Here {
    Nothing,
    /// A file that is as a download has left it.
    Download,
    OwnFile,
    OwnProgram,
    /// A directory in the place of a file, or a file in the place of a directory above it.
    Obstacle,
}

/// The questions about the user's directory. They are asked only where the answer matters.
pub(crate) trait Directory {
    fn here(&self, entry: &Entry) -> Here;
    fn has_same(&self, entry: &Entry) -> bool;
    /// Whether the job seems to have ended while it was writing this new file.
    fn is_cut(&self, entry: &Entry) -> bool;
    /// Whether this is a downloaded program that the job has only given another name.
    fn is_renamed(&self, entry: &Entry) -> bool;
}

/// The entries that are not downloaded. Those without a reason are not worth naming: they are here
/// already, or a tool has written them for its own use.
pub(crate) type Left = BTreeMap<Vec<u8>, Option<Reason>>;

impl Scope {
    pub(crate) fn sort(
        self,
        results: &Manifest,
        directory: &dyn Directory,
        budget: Budget,
    ) -> Left {
        if self == Self::Named {
            return Left::new();
        }
        let sorter = Sorter::new(self, results, directory);
        let mut left = Left::new();
        for entry in &results.entries {
            if ancestors(&entry.path).any(is_by_product) {
                left.insert(entry.path.to_vec(), None);
            } else if let Some(reason) = sorter.reason(entry) {
                let is_missed = entry.kind != Kind::Folder && !directory.has_same(entry);
                left.insert(entry.path.to_vec(), is_missed.then_some(reason));
            }
        }
        if self == Self::Plain {
            sorter.keep_groups(budget, &mut left);
        }
        left
    }

    /// Whether nothing in its name keeps a path on its node.
    pub(crate) fn admits_name(self, path: &[u8]) -> bool {
        self == Self::Named || reason_of_name(self, path).is_none()
    }

    /// Whether the rule is applied to a path that the job has deleted.
    pub(crate) fn deletes(self, path: &[u8], here: Here) -> bool {
        let is_named_code = !self.admits_name(path);
        match (self, here) {
            (Self::Named, _) => true,
            (_, Here::Download) => !is_named_code || is_part_of_checkpoint(path),
            (Self::Agreed, Here::OwnProgram) => is_data(path) && !is_named_code,
            (Self::Agreed, _) => !is_named_code,
            (Self::Plain, _) => false,
        }
    }
}

struct Sorter<'a> {
    scope: Scope,
    results: &'a Manifest,
    directory: &'a dyn Directory,
    /// The Python environments that the job has created.
    environments: BTreeSet<&'a [u8]>,
    /// The folders in which the job has saved a model.
    checkpoints: BTreeSet<&'a [u8]>,
}

/// Files that arrive together or not at all.
#[derive(Default)]
struct Group<'a> {
    paths: Vec<&'a [u8]>,
    bytes: u64,
    /// Set if one of its files cannot arrive.
    reason: Option<Reason>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum GroupKey<'a> {
    Checkpoint(&'a [u8]),
    SmallFiles(&'a [u8]),
    LargeFile(&'a [u8]),
}

impl<'a> Sorter<'a> {
    fn new(scope: Scope, results: &'a Manifest, directory: &'a dyn Directory) -> Self {
        let mut environments = BTreeSet::new();
        let mut checkpoints = BTreeSet::new();
        for Entry { path, kind, .. } in &results.entries {
            let (folder, name) = split(path);
            if matches!(name, b"pyvenv.cfg" | b"conda-meta") && !folder.is_empty() {
                environments.insert(folder);
            } else if kind.content().is_some() && (is_state(path) || is_step(folder)) {
                checkpoints.extend(folder_of(path));
            }
        }
        Self { scope, results, directory, environments, checkpoints }
    }

    fn reason(&self, entry @ Entry { path, kind, .. }: &Entry) -> Option<Reason> {
        if ancestors(path).any(|above| self.environments.contains(above)) {
            return Some(Reason::Installed);
        }
        let is_program = match kind {
            // On some file systems, all files that a job has got are executable.
            Kind::File { executable, .. } => {
                let is_new = || !is_data(path) && !self.directory.is_renamed(entry);
                *executable && (self.scope == Scope::Plain || is_new())
            }
            Kind::Link(to) => resolve(split(path).0, to)
                .is_none_or(|target| reason_of_name(self.scope, &target).is_some()),
            Kind::Folder => false,
        };
        let by_name =
            reason_of_name(self.scope, path).or_else(|| is_program.then_some(Reason::Code));
        if by_name.is_some() && !self.is_saved_with_model(entry) {
            return by_name;
        }

        match self.directory.here(entry) {
            Here::Obstacle => Some(Reason::Yours),
            Here::OwnFile | Here::OwnProgram if self.scope == Scope::Plain => Some(Reason::Yours),
            Here::OwnProgram if !is_data(path) => Some(Reason::Code),
            _ => None,
        }
    }

    fn is_saved_with_model(&self, entry @ Entry { path, kind, .. }: &Entry) -> bool {
        let folder = split(path).0;
        kind.content().is_some()
            && is_part_of_checkpoint(path)
            && self.checkpoints.contains(folder_of(path).unwrap_or(folder))
            && reason_of_name(self.scope, folder).is_none()
            && matches!(self.directory.here(entry), Here::Nothing | Here::Download)
    }

    /// Keeps the groups that would arrive only in part, and the largest ones beyond the budget.
    fn keep_groups(&self, budget: Budget, left: &mut Left) {
        let mut groups = BTreeMap::<_, Group<'_>>::new();
        let parents: BTreeSet<_> =
            self.results.entries.iter().map(|entry| split(&entry.path).0).collect();
        for entry @ Entry { path, kind, .. } in &self.results.entries {
            if parents.contains(path.as_slice()) {
                continue;
            }
            let group = groups.entry(self.key_of(entry)).or_default();
            match left.get(path.as_slice()) {
                Some(Some(Reason::Yours)) if is_state(path) => group.reason = Some(Reason::Yours),
                Some(_) => {}
                None => {
                    group.reason = group
                        .reason
                        .or_else(|| self.directory.is_cut(entry).then_some(Reason::Cut));
                    group.bytes =
                        group.bytes.saturating_add(kind.content().map_or(0, |content| content.1));
                    group.paths.push(path);
                }
            }
        }

        let mut groups: Vec<_> = groups.into_values().collect();
        groups.order_by_key(|group| group.bytes);
        let mut rest = budget;
        for Group { paths, bytes, reason } in groups {
            if reason.is_none() && bytes <= rest.bytes && paths.len() <= rest.files {
                rest = Budget { bytes: rest.bytes - bytes, files: rest.files - paths.len() };
                continue;
            }
            let reason = reason.or(Some(Reason::TooMuch));
            left.extend(paths.into_iter().map(|path| (path.to_vec(), reason)));
        }
    }

    fn key_of(&self, entry @ Entry { path, kind, .. }: &'a Entry) -> GroupKey<'a> {
        let (parent, name) = split(path);
        if let Some(folder) = folder_of(path).filter(|folder| self.checkpoints.contains(folder)) {
            // New settings are useful by themselves, but must not describe an old model.
            let is_companion = !folder.is_empty()
                && (is_step(folder)
                    || is_hidden(name)
                    || is_binary_data(path)
                    || self.directory.here(entry) == Here::Download);
            if is_state(path) || is_companion {
                return GroupKey::Checkpoint(folder);
            }
        }
        match kind.content() {
            Some((_, size)) if size >= super::limits::bytes(LARGE_FILE) => {
                GroupKey::LargeFile(path)
            }
            _ => GroupKey::SmallFiles(parent),
        }
    }
}

#[cfg(test)]
mod tests;
