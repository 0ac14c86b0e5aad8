//! Where the files of a manifest are on this machine: in the project, except for the summaries of
//! its git repositories, which a job gets as `.git`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Cursor};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::hashes::hashed;
use super::scan::{Role, Scan, scan_data};
use crate::client::Error;
use crate::client::project::git::summary;
use crate::content::{Opened, hash};
use crate::model::files::{ENTRIES_MAX, Entry, Kind, Manifest, is_in_or_at, join, split};
use crate::model::user_environment::{CONDA_LIST, ENVIRONMENT_FILE, PIP_LIST};
use crate::runtime::GIT;

/// Most repositories of one project that get a summary: git runs several times for each new one.
const REPOSITORIES_MAX: usize = 32;

/// The folders that have the files of a manifest.
#[derive(Debug)]
pub(in crate::client) struct Sources {
    root: PathBuf,
    /// Each `.git` in the manifest, and its summary.
    summaries: Vec<(Vec<u8>, PathBuf)>,
    /// See [`Scan::generated`].
    generated: Vec<(&'static str, String)>,
}

impl Sources {
    /// Reads the files that were found in the folder `root`. Blocks.
    pub(in crate::client) fn read(root: PathBuf, scan: Scan) -> Result<(Self, Manifest), Error> {
        let repositories = scan.repositories.clone();
        let generated = scan.generated.clone();
        let mut manifest = hashed(&root, scan)?;
        let mut summaries = Vec::new();
        let mut added = Vec::new();
        for inside in repositories.iter().take(REPOSITORIES_MAX) {
            let found = manifest
                .has_folder(inside)
                .then(|| summary(&root, Path::new(OsStr::from_bytes(inside)), &manifest));
            let Some(summary) = found.flatten() else { continue };
            let git = join(inside, GIT);
            added.push(Entry::new(git.clone(), Kind::Folder));
            let entries = hashed(&summary, scan_data(&summary, Role::Data)?)?.entries.into_iter();
            added.extend(entries.map(|it| Entry { path: join(&git, &it.path).into(), ..it }));
            summaries.push((git, summary));
        }
        if !added.is_empty() && manifest.entries.len() + added.len() <= ENTRIES_MAX {
            manifest.entries.append(&mut added);
        }
        for (name, text) in &generated {
            let hash = hash(text.as_bytes());
            let size = text.len() as u64;
            let kind = Kind::File { hash, size, executable: false, private: false };
            manifest.entries.push(Entry::new(*name, kind));
        }
        manifest.entries.sort_by(|a, b| a.path.cmp(&b.path));
        Ok((Self { root, summaries, generated }, manifest))
    }

    /// Opens the file with this path in the manifest.
    pub(in crate::client) fn open(&self, path: &[u8]) -> io::Result<Opened> {
        match self.generated.iter().find(|(name, _)| name.as_bytes() == path) {
            Some((_, text)) => Ok(Opened::Made(Box::new(Cursor::new(text.clone())))),
            None => File::open(self.find(path)).map(Opened::File),
        }
    }

    /// The file with this path in the manifest.
    fn find(&self, path: &[u8]) -> PathBuf {
        match self.summaries.iter().find(|(git, _)| is_in_or_at(split(path).0, git)) {
            Some((git, summary)) => summary.join(OsStr::from_bytes(&path[git.len() + 1..])),
            None => self.root.join(OsStr::from_bytes(path)),
        }
    }
}

/// Whether a path in a manifest sums up a repository or an environment, and so is no file of the
/// user.
pub(crate) fn is_summary(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/').any(|name| name == GIT)
        || [CONDA_LIST, ENVIRONMENT_FILE, PIP_LIST].iter().any(|name| path == name.as_bytes())
}
