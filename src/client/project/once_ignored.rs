//! Remembers the paths of a project that a rule has ignored at a submission or at a `sync`.
//!
//! A rule can vanish with a `git checkout`, while the file stays and may be a secret. Several
//! processes append to the list of a project. Each path in it stands between two NUL bytes, so an
//! unfinished write spoils no later path.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::scan::LeftOut;
use crate::best_effort;
use crate::client::StateFolder;
use crate::content::hash;
use crate::fs::create_private_folder;

/// If more paths than this are listed but not ignored at present, the deleted ones are forgotten.
const FORMER_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct OnceIgnored {
    /// Relative to the project.
    paths: BTreeSet<Vec<u8>>,
}

impl OnceIgnored {
    /// Adds the stored paths and those that a scan has left out, and stores the new ones. Blocks.
    pub(super) fn update(&mut self, root: &Path, left_out: &[LeftOut]) {
        self.add_stored(root);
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

        let file = file_of(root);
        let written = if self.paths.len() > left_out.len() + FORMER_MAX {
            self.paths.retain(|path| root.join(OsStr::from_bytes(path)).symlink_metadata().is_ok());
            let shorter = file.with_extension(std::process::id().to_string());
            append(&shorter, self.paths.iter()).and_then(|()| fs::rename(&shorter, &file))
        } else {
            append(&file, new.iter())
        };
        best_effort::log("list ignored files in", &file, written);
    }

    /// Adds the paths that are listed for the project in a directory. Blocks.
    pub(super) fn add_stored(&mut self, root: &Path) {
        let stored = fs::read(file_of(root)).unwrap_or_default();
        let stored = stored.split(|byte| *byte == 0).filter(|path| !path.is_empty());
        self.paths.extend(stored.map(<[u8]>::to_vec));
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.paths.contains(path.as_os_str().as_bytes())
    }
}

fn folder() -> PathBuf {
    StateFolder::Ignored.path()
}

fn file_of(root: &Path) -> PathBuf {
    folder().join(hash(root.as_os_str().as_bytes()).to_string())
}

fn append<'a>(file: &Path, paths: impl Iterator<Item = &'a Vec<u8>>) -> io::Result<()> {
    let mut bytes = vec![0];
    for path in paths {
        bytes.extend_from_slice(path);
        bytes.push(0);
    }

    create_private_folder(folder())?;
    File::options().append(true).create(true).open(file)?.write_all(&bytes)
}
