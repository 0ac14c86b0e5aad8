//! Remembers the ignore rules that a project has had at each submission and at each `sync`.
//!
//! A file that was written while a rule existed may be a secret, also if no command has seen that
//! file before the rule vanished. Each version of the rules has one file, which is named after its
//! content. The file's modification time says when a command has seen that version last.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use ignore::gitignore::Gitignore;

use super::git::ignore_file;
use super::rules::{GIT, outer_rule_files};
use crate::client::StateFolder;
use crate::content::hash;
use crate::fs::stamp::Stamp;
use crate::model::cbor;
use crate::model::order::Order as _;
use crate::model::time::WallTime;
use crate::{best_effort, clock};

/// So many versions of a project's rules are kept.
const VERSIONS_MAX: usize = 1_000;

/// The path and the text of each file with rules, in the order in which they apply.
pub(super) type RuleFiles = Vec<(OsString, String)>;

/// The rules that a project has had since the submission of a job.
pub(super) struct SeenRules {
    submitted: WallTime,
    /// By the names of their files.
    versions: BTreeMap<OsString, Version>,
}

struct Version {
    /// The first match decides.
    rules: Vec<Gitignore>,
    last_seen: WallTime,
}

/// Reads and stores the rules of a project. `inner` has the files with rules that a scan has found.
/// Git's other rules apply as a further `.gitignore` at the top would. Blocks.
pub(super) fn remember_rules(root: &Path, inner: &[PathBuf]) -> RuleFiles {
    let mut inner = Vec::from_iter(inner);
    inner.order_by_key(|file| (file.ends_with(GIT), Reverse(file.iter().count()), *file));

    let inner = inner.into_iter().map(|file| (file.into(), root.join(file)));
    let outer = outer_rule_files(root).map(|file| (GIT.into(), file));
    let read = |(path, file): (OsString, PathBuf)| Some((path, rules_in(&file)?));
    let files: RuleFiles = inner.chain(outer).filter_map(read).collect();
    if !files.is_empty() {
        best_effort::log("store the ignore rules in", &folder_of(root), store(root, &files));
    }
    files
}

impl SeenRules {
    pub(super) fn of_job(root: &Path, files: &RuleFiles, submitted: WallTime) -> Self {
        let mut seen = Self { submitted, versions: BTreeMap::new() };
        seen.add(root, files, submitted);
        seen
    }

    /// Stores and adds the present rules. Blocks.
    pub(super) fn add_present(&mut self, root: &Path, inner: &[PathBuf]) {
        self.add(root, &remember_rules(root, inner), clock::file_time());
    }

    /// Adds the rules that other commands have seen in the directory `seen_in`. Blocks.
    pub(super) fn add_stored(&mut self, root: &Path, seen_in: &Path) {
        for (last_seen, path) in stored_versions(seen_in) {
            if let Some(known) = path.file_name().and_then(|name| self.versions.get_mut(name)) {
                known.last_seen = known.last_seen.max(last_seen);
            } else if last_seen >= self.submitted
                && let Some(files) = read_version(&path)
            {
                self.add(root, &files, last_seen);
            }
        }
    }

    /// When a rule has last matched this path itself. The folders above the path do not count.
    pub(super) fn last_match(&self, path: &Path, is_folder: bool) -> Option<WallTime> {
        let ignoring = self.versions.values().filter(|version| version.ignores(path, is_folder));
        ignoring.map(|version| version.last_seen).max()
    }

    fn add(&mut self, root: &Path, files: &RuleFiles, seen: WallTime) {
        let version = self.versions.entry(name_of(files));
        version.or_insert_with(|| Version::parse(root, files, seen)).last_seen = seen;
    }
}

impl Version {
    fn parse(root: &Path, files: &RuleFiles, last_seen: WallTime) -> Self {
        let rules = files.iter().filter_map(|(file, text)| {
            let file = root.join(file);
            ignore_file::parse(file.parent()?, &file, text).ok()
        });
        Self { rules: rules.collect(), last_seen }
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
    ignore_file::text_of(file).ok().or_else(|| file.is_file().then(|| "*".into()))
}

fn store(root: &Path, files: &RuleFiles) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder_of(root))?;
    // Another process may read the file meanwhile. The file keeps its bytes, so it stays whole.
    let path = folder_of(root).join(name_of(files));
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(&cbor::encode(files))?;
    file.set_modified(UNIX_EPOCH + Duration::from_millis(clock::file_time().0))?;

    for (_, old) in stored_versions(root).iter().skip(VERSIONS_MAX) {
        best_effort::remove_file(old);
    }
    Ok(())
}

/// When each version was seen last, and its file. The latest version comes first.
fn stored_versions(root: &Path) -> Vec<(WallTime, PathBuf)> {
    let entries = fs::read_dir(folder_of(root)).into_iter().flatten().flatten();
    let versions = entries.filter_map(|entry| {
        let modified = Stamp::from(&entry.metadata().ok()?).modified_at();
        Some((clock::of_file(modified), entry.path()))
    });
    let mut versions = Vec::from_iter(versions);
    versions.order_by_key(|(last_seen, _)| Reverse(*last_seen));
    versions
}

fn read_version(path: &Path) -> Option<RuleFiles> {
    cbor::decode(&fs::read(path).ok()?).ok()
}

fn folder_of(root: &Path) -> PathBuf {
    StateFolder::Ignored.path().join(format!("{}.rules", hash(root.as_os_str().as_bytes())))
}

fn name_of(files: &RuleFiles) -> OsString {
    hash(&cbor::encode(files)).to_string().into()
}
