//! Compares stored contents with their hashes. A damaged one is removed, so that it is sent again.

mod data;

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::PathBuf;

use super::checksums::Written;
use super::incoming::Target as _;
use super::serve::Serve;
use super::store::{Folders, Store};
use super::{hash_file, map_parallel};
use crate::fs::space::Space;
use crate::model::files::{Entry, FileHash};

impl Store {
    /// Somebody who got the content of this entry says that it is damaged.
    pub(crate) async fn check(&self, hash: FileHash, serve: &Serve, index: u32) -> io::Result<()> {
        let Some((content, _)) = serve.manifest.content(index) else { return Ok(()) };
        let folders = self.folders.clone();
        self.disk.run(move || folders.check(hash, content)).await
    }

    /// Whether a manifest is here with all its contents. Those that an earlier daemon has stored
    /// are read once: this is the last moment at which their sender can repair them.
    pub(super) async fn is_complete(&self, hash: FileHash) -> io::Result<bool> {
        let Some(bytes) = self.manifest(hash).await? else { return Ok(false) };
        if !self.folders.sender.as_ref().is_some_and(|sender| sender.has_unchecked()) {
            return Ok(true);
        }
        let manifest = self.decode(hash, bytes).await?;
        let folders = self.folders.clone();
        let check = move || {
            let check = |(): &mut (), _, entry: &Entry| {
                io::Result::Ok(entry.kind.content().is_none_or(|it| folders.check_once(it.0)))
            };
            let is_complete = map_parallel(&manifest.entries, check)?.iter().all(|it| *it);
            if !is_complete {
                let _ = folders.remove_manifest(hash);
            }
            Ok(is_complete)
        };
        self.disk.run(check).await
    }

    /// The node of this store has fetched results of the task with this folder. If it names one of
    /// them as a file of a job, it does not have to send it.
    pub(crate) async fn add_results(&self, task: PathBuf) -> io::Result<()> {
        let Some(sender) = self.folders.sender.clone() else { return Ok(()) };
        self.disk.run(move || sender.add_results(task)).await
    }
}

impl Folders {
    /// Removes a content if it is damaged, and the manifest that was thought to be complete.
    pub(super) fn check(&self, manifest: FileHash, content: FileHash) -> io::Result<()> {
        if !self.is_intact(content) {
            let _ = self.remove_manifest(manifest);
        }
        Ok(())
    }

    /// Whether a content is intact, as far as is known without reading it twice.
    pub(super) fn check_once(&self, content: FileHash) -> bool {
        !self.sender.as_ref().is_some_and(|it| it.take_unchecked(content))
            || self.is_intact(content)
    }

    /// Reads a content. If it is damaged, it is missing from then on.
    pub(super) fn is_intact(&self, content: FileHash) -> bool {
        let is_intact = self.open(content).and_then(hash_file).is_ok_and(|it| it.0 == content);
        if !is_intact {
            tracing::warn!(%content, "a stored file is damaged");
            self.recent.clear();
            let _ = self.remove(content);
        }
        is_intact
    }

    /// Stores the content of an entry from a result that has it. Returns whether there is one.
    pub(super) fn take_result(&self, entry: &Entry, written: &Written<'_>) -> io::Result<bool> {
        let Some((content, size)) = entry.kind.content() else { return Ok(false) };
        let Some(result) = written.open(content) else { return Ok(false) };
        if !Space::of(&self.root)?.has_room_for(size) {
            return Ok(false);
        }
        let (mut file, path) = self.create_new()?;
        // The kernel shares the disk space where the file system can.
        let copied = io::copy(&mut result.take(size), &mut file);
        if copied.and_then(|_| hash_file(File::open(&path)?)).is_ok_and(|it| it.0 == content) {
            return self.clone().keep(entry, file, path).map(|()| true);
        }
        fs::remove_file(path).map(|()| false)
    }
}
