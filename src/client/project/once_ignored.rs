//! Remembers the paths of a project that a rule has ignored at a submission or at a `sync`.
//!
//! A rule can vanish with a `git checkout`, while the file stays and may be a secret. Several
//! processes append to the list of a project. Each path in it stands between two NUL bytes, so an
//! unfinished write spoils no later path.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ignore::gitignore::Gitignore;
use serde_bytes::{ByteBuf, Bytes};

use super::copies::originals_of;
use super::git::ignore_file;
use super::rules::{GIT, outer_rule_files};
use super::scan::LeftOut;
use crate::best_effort;
use crate::client::StateFolder;
use crate::content::hash;
use crate::model::files::{Kind, Manifest, ancestors};
use crate::model::order::Order as _;

/// If more paths than this are listed but not ignored at present, the deleted ones are forgotten.
const FORMER_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct OnceIgnored {
    /// Relative to the project.
    paths: BTreeSet<Vec<u8>>,
    /// The rules of a job's submission, which also cover later files. The first match decides.
    rules: Vec<Gitignore>,
    /// The folders that the job has although a rule has ignored them.
    pub(super) folders: BTreeSet<ByteBuf>,
}

/// The paths and texts of the files with rules, in the order in which they apply. `inner` has those
/// in the project. Git's other rules apply as a further `.gitignore` at its top would.
pub(in crate::client) fn rule_files(root: &Path, inner: &[PathBuf]) -> Vec<(OsString, String)> {
    let mut inner = Vec::from_iter(inner);
    inner.order_by_key(|file| (file.ends_with(GIT), Reverse(file.iter().count())));

    let inner = inner.into_iter().map(|file| (file.into(), root.join(file)));
    let outer = outer_rule_files(root).map(|file| (GIT.into(), file));
    let read = |(path, file): (OsString, PathBuf)| Some((path, ignore_file::text_of(&file).ok()?));
    inner.chain(outer).filter_map(read).collect()
}

/// The topmost folders that a job gets although the rules in `files` ignore them. Such a folder has
/// earlier results, inputs or tracked files, and its later files may still be private.
pub(in crate::client) fn ignored_folders(
    root: &Path,
    files: &[(OsString, String)],
    sent: &Manifest,
) -> BTreeSet<ByteBuf> {
    let mut ignored = OnceIgnored::of_job(root, files, BTreeSet::new());
    for folder in sent.entries.iter().filter(|entry| entry.kind == Kind::Folder) {
        let path = Path::new(OsStr::from_bytes(&folder.path));
        if !ignored.has_folder_of(&folder.path) && ignored.names(root, path, true) {
            ignored.folders.insert(folder.path.clone());
        }
    }
    ignored.folders
}

impl OnceIgnored {
    /// `files` come from [`rule_files`], and `folders` from [`ignored_folders`].
    pub(super) fn of_job(
        root: &Path,
        files: &[(OsString, String)],
        folders: BTreeSet<ByteBuf>,
    ) -> Self {
        let rules = files.iter().filter_map(|(file, text)| {
            let file = root.join(file);
            ignore_file::parse(file.parent()?, &file, text).ok()
        });
        Self { paths: BTreeSet::new(), rules: rules.collect(), folders }
    }

    /// Adds the stored paths and those that a scan has left out, and stores the new ones. Blocks.
    pub(super) fn update(&mut self, root: &Path, left_out: &[LeftOut]) {
        let file = folder().join(hash(root.as_os_str().as_bytes()).to_string());
        let stored = fs::read(&file).unwrap_or_default();
        let stored = stored.split(|byte| *byte == 0).filter(|path| !path.is_empty());
        self.paths.extend(stored.map(<[u8]>::to_vec));

        let ignored = left_out.iter().filter(|entry| entry.is_by_rule());
        let mut new = Vec::new();
        for path in ignored.filter_map(|entry| entry.at.strip_prefix(root).ok()) {
            let path = path.as_os_str().as_bytes().to_vec();
            if self.paths.insert(path.clone()) {
                new.push(path);
            }
        }
        if new.is_empty() {
            return;
        }

        let written = if self.paths.len() > left_out.len() + FORMER_MAX {
            self.paths.retain(|path| root.join(OsStr::from_bytes(path)).symlink_metadata().is_ok());
            let shorter = file.with_extension(std::process::id().to_string());
            append(&shorter, self.paths.iter()).and_then(|()| fs::rename(&shorter, &file))
        } else {
            append(&file, new.iter())
        };
        best_effort::log("list ignored files in", &file, written);
    }

    /// Whether a rule has ignored this path, or a file of which it is a copy.
    pub(super) fn contains(&self, root: &Path, path: &Path, is_folder: bool) -> bool {
        if self.names(root, path, is_folder) {
            return true;
        }
        !is_folder && originals_of(path).iter().any(|original| self.names(root, original, false))
    }

    /// Whether a path is in one of the ignored folders that the job has.
    pub(super) fn has_folder_of(&self, path: &[u8]) -> bool {
        ancestors(path).any(|above| self.folders.contains(Bytes::new(above)))
    }

    fn names(&self, root: &Path, path: &Path, is_folder: bool) -> bool {
        let whole = root.join(path);
        let folder = whole.parent().unwrap_or(root);
        let above = self.rules.iter().filter(|rules| folder.starts_with(rules.path()));
        let mut matches = above.map(|rules| rules.matched(&whole, is_folder));

        self.paths.contains(path.as_os_str().as_bytes())
            || matches.find(|found| !found.is_none()).is_some_and(|found| found.is_ignore())
    }
}

fn folder() -> PathBuf {
    StateFolder::Ignored.path()
}

fn append<'a>(file: &Path, paths: impl Iterator<Item = &'a Vec<u8>>) -> io::Result<()> {
    let mut bytes = vec![0];
    for path in paths {
        bytes.extend_from_slice(path);
        bytes.push(0);
    }

    DirBuilder::new().recursive(true).mode(0o700).create(folder())?;
    File::options().append(true).create(true).open(file)?.write_all(&bytes)
}
