//! Remembers the paths of a project that a rule has ignored at a submission or at a `sync`.
//!
//! A rule can vanish with a `git checkout`, while the file stays and may be a secret. Several
//! processes append to the list of a project. Each path in it stands between two NUL bytes, so an
//! unfinished write spoils no later path.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::copies::originals_of;
use super::editable::path_of;
use super::rules::{GIT, OWN};
use super::scan::LeftOut;
use crate::best_effort;
use crate::client::state_home;
use crate::content::hash;

/// If more paths than this are listed but not ignored at present, the deleted ones are forgotten.
const FORMER_MAX: usize = 10_000;

/// The paths, relative to the project.
#[derive(Default)]
pub(super) struct OnceIgnored(BTreeSet<Vec<u8>>);

impl OnceIgnored {
    /// Adds the stored paths and those that a scan has left out, and stores the new ones. Blocks.
    pub(super) fn update(&mut self, root: &Path, left_out: &[LeftOut]) {
        let file = folder().join(hash(root.as_os_str().as_bytes()).to_string());
        let stored = fs::read(&file).unwrap_or_default();
        let stored = stored.split(|byte| *byte == 0).filter(|path| !path.is_empty());
        self.0.extend(stored.map(<[u8]>::to_vec));

        let ignored = left_out.iter().filter(|entry| entry.why == GIT || entry.why == OWN);
        let mut new = Vec::new();
        for path in ignored.filter_map(|entry| entry.at.strip_prefix(root).ok()) {
            let path = path.as_os_str().as_bytes().to_vec();
            if self.0.insert(path.clone()) {
                new.push(path);
            }
        }
        if new.is_empty() {
            return;
        }

        let written = if self.0.len() > left_out.len() + FORMER_MAX {
            self.0.retain(|path| root.join(path_of(path)).symlink_metadata().is_ok());
            let shorter = file.with_extension(std::process::id().to_string());
            append(&shorter, self.0.iter()).and_then(|()| fs::rename(&shorter, &file))
        } else {
            append(&file, new.iter())
        };
        best_effort::log("list ignored files in", &file, written);
    }

    /// Whether a rule has ignored this path, or a file of which it is a copy.
    pub(super) fn contains(&self, path: &[u8]) -> bool {
        let originals = originals_of(path_of(path));
        self.0.contains(path)
            || originals.iter().any(|original| self.0.contains(original.as_os_str().as_bytes()))
    }
}

fn folder() -> PathBuf {
    state_home().join("gpuvine-ignored")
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
