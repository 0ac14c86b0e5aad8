//! Matches paths against the ignore rules that a project has had since the submission of a job.
//!
//! A file that was written while a rule existed may be a secret, also if no command has seen that
//! file before the rule vanished.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use ignore::gitignore::Gitignore;

use super::git::ignore_file;
use super::rule_log::{MATCH_ALL, RuleFiles, RuleLog, VersionId, unknown_rules};
use super::rules::{GIT, outer_rule_files};
use crate::model::order::Order as _;

/// The rules that a project has had since the submission of a job.
pub(super) struct SeenRules {
    /// The latest version in the project's log when that submission began.
    start: Option<VersionId>,
    present: RuleFiles,
    /// The rules of the job's own upload have the default id.
    versions: BTreeMap<VersionId, Version>,
}

struct Version {
    files: RuleFiles,
    /// The first match decides.
    rules: Vec<Gitignore>,
}

/// Reads the rules of a project. `inner` has the files with rules that a scan has found. Git's
/// other rules apply as a further `.gitignore` at the top would. Blocks.
pub(super) fn read_rules(root: &Path, inner: &[PathBuf]) -> RuleFiles {
    let mut inner = Vec::from_iter(inner);
    inner.order_by_key(|file| (file.ends_with(GIT), Reverse(file.iter().count()), *file));

    let inner = inner.into_iter().map(|file| (file.into(), root.join(file)));
    let outer = outer_rule_files(root).map(|file| (GIT.into(), file));
    let read = |(path, file): (OsString, PathBuf)| Some((path, rules_in(&file)?));
    inner.chain(outer).filter_map(read).collect()
}

impl SeenRules {
    pub(super) fn of_job(root: &Path, files: RuleFiles, start: Option<VersionId>) -> Self {
        let versions = [(VersionId::default(), Version::parse(root, files.clone()))].into();
        Self { start, present: files, versions }
    }

    /// Stores the present rules, and adds the rules that other commands have stored. The job was
    /// submitted in `original`, of which this project may be a copy. Blocks.
    pub(super) fn update(&mut self, root: &Path, original: &Path, inner: &[PathBuf]) {
        let files = read_rules(root, inner);
        let id = RuleLog::of(root).add(&files);
        // The present rules also count if the log cannot be written.
        if files != self.present {
            self.present.clone_from(&files);
            self.versions.insert(id, Version::parse(root, files));
        }

        let mut logs = RuleLog::all_of(original);
        // If the job's log was deleted, its start stands for all versions that are lost.
        if let Some(lost) = self.start.filter(|start| !logs.iter().any(|log| log.has(*start))) {
            self.versions.entry(lost).or_insert_with(|| Version::parse(root, unknown_rules()));
        }
        if original != root {
            logs.extend(RuleLog::all_of(root));
        }
        for log in logs {
            for id in log.after(self.start) {
                self.versions.entry(id).or_insert_with(|| Version::parse(root, log.read(id)));
            }
        }
    }

    /// Whether the rules since the submission are unknown.
    pub(super) fn are_lost(&self) -> bool {
        self.start.is_some_and(|start| self.versions.get(&start).is_some_and(Version::is_unknown))
    }

    /// The versions that ignore this path itself. The folders above the path do not count.
    pub(super) fn ignoring(&self, path: &Path, is_folder: bool) -> Vec<VersionId> {
        let ignoring = self.versions.iter().filter(|(_, version)| version.ignores(path, is_folder));
        ignoring.map(|(id, _)| *id).collect()
    }

    /// The versions that differ from the present rules.
    pub(super) fn vanished(&self) -> impl Iterator<Item = VersionId> {
        self.versions.iter().filter(|(_, version)| version.files != self.present).map(|(id, _)| *id)
    }
}

impl Version {
    fn parse(root: &Path, files: RuleFiles) -> Self {
        let rules = files.iter().filter_map(|(file, text)| {
            let file = root.join(file);
            ignore_file::parse(file.parent()?, &file, text).ok()
        });
        Self { rules: rules.collect(), files }
    }

    fn is_unknown(&self) -> bool {
        self.files == unknown_rules()
    }

    fn ignores(&self, path: &Path, is_folder: bool) -> bool {
        let Some(folder) = path.parent() else { return false };
        let above = self.rules.iter().filter(|rules| folder.starts_with(rules.path()));
        let mut matches = above.map(|rules| rules.matched(path, is_folder));
        matches.find(|found| !found.is_none()).is_some_and(|found| found.is_ignore())
    }
}

/// `None` if there is no such file. As in a scan, a file that cannot be read matches everything.
fn rules_in(file: &Path) -> Option<String> {
    ignore_file::text_of(file).ok().or_else(|| file.is_file().then(|| MATCH_ALL.into()))
}
