//! Folders with links to exactly those files of the user's cache that a job gets. The cache may
//! have other files of the same revision.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::address::MAIN;
use super::fetch::Snapshot;
use crate::client::project::cache::Cache;
use crate::content::hash;
use crate::model::data::HUB;

impl Snapshot {
    /// The place of the repository in the job's own cache.
    pub(super) fn place_in_cache(&self) -> PathBuf {
        let repository = self.folder.ancestors().nth(2).and_then(Path::file_name);
        Path::new(HUB).join(repository.unwrap_or_default())
    }

    /// A folder that has the files as a cache has them. `main` means this revision there, too.
    pub(super) fn link_as_cache(&self) -> io::Result<PathBuf> {
        let commit = self.folder.file_name().unwrap_or_default();
        self.link(&Path::new("snapshots").join(commit), &[MAIN, &self.revision])
    }

    /// A folder that has only the files.
    pub(super) fn link_as_folder(&self) -> io::Result<PathBuf> {
        self.link(Path::new(""), &[])
    }

    /// Differs between revisions, and between selections of files.
    pub(super) fn identity(&self) -> String {
        format!("{}\0{}\0", self.folder.display(), self.files.join("\0"))
    }

    fn link(&self, below: &Path, references: &[&str]) -> io::Result<PathBuf> {
        let cache = Cache::Hub.folder().ok_or_else(|| io::Error::other("HOME is not set"))?;
        Cache::Hub.create_and_prune(&cache)?;
        let folder = cache.join(short_hash(&(self.identity() + &references.join("\0"))));
        // With new times, nodes would take it for other data.
        if folder.exists() {
            return Ok(folder);
        }
        let new = folder.with_extension(rand::random::<u32>().to_string());
        fs::create_dir_all(new.join(below))?;
        for file in &self.files {
            symlink(self.folder.join(file), with_parent(new.join(below).join(file))?)?;
        }
        let commit = self.folder.file_name().unwrap_or_default();
        for reference in references {
            fs::write(with_parent(new.join("refs").join(reference))?, commit.as_encoded_bytes())?;
        }
        // Another submission may have been faster.
        fs::rename(&new, &folder).or_else(|_| fs::remove_dir_all(&new))?;
        Ok(folder)
    }
}

/// A name for a folder that stands for this text.
pub(super) fn short_hash(text: &str) -> String {
    hash(text.as_bytes()).to_string().chars().take(16).collect()
}

/// Creates the folder that a file will be in.
fn with_parent(file: PathBuf) -> io::Result<PathBuf> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    Ok(file)
}
