//! What an attempt of a job starts with besides the submitted files: its user's edits, and the
//! results of the attempts before.
//!
//! Both are stored as one manifest, so homes, holders and executors pass them on in one way. The
//! [`Appendix`] of that manifest says which entries are edits.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::carried::without_orphans;
use super::edits::show_edits;
use super::store::Store;
use super::{Appendix, CopyOwner, PrivateFolders, with_results};
use crate::model::files::{Entry, FileHash, Kind, Manifest, ancestors, split};
use crate::runtime::Project;

/// No file is both an edit and a result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Overlay {
    pub(crate) edits: Manifest,
    pub(crate) results: Manifest,
}

impl Overlay {
    /// Separates the edits in a stored manifest from the results.
    fn split(whole: &Manifest, edits: Manifest) -> Self {
        let results = whole.entries.iter().filter(|entry| edits.find(&entry.path) != Some(entry));
        let entries = whole.with_folders(results);

        let deleted: BTreeSet<&ByteBuf> = edits.removed.iter().collect();
        let removed =
            whole.removed.iter().filter(|path| !deleted.contains(path)).cloned().collect();
        Self { results: Manifest { entries, removed, growing: Vec::new() }, edits }
    }

    fn whole(&self) -> Manifest {
        let removed: BTreeSet<_> = self.edits.removed.iter().chain(&self.results.removed).collect();
        let removed = removed.into_iter().cloned().collect();
        Manifest { removed, ..with_results(&self.edits, &self.results) }
    }

    /// Takes the results that a task has listed when the job had the edits `listed_with`. They
    /// replace those edits, but not the later ones.
    pub(crate) fn with_results(self, results: Manifest, listed_with: &Manifest) -> Self {
        let changed = self.edits.changed_since(listed_with).map(|(_, entry)| entry);
        let files = changed.filter(|entry| entry.kind != Kind::Folder);
        let deleted: BTreeSet<&ByteBuf> = listed_with.removed.iter().collect();
        let removed = self.edits.removed.iter().filter(|path| !deleted.contains(path));
        let later = Manifest {
            entries: self.edits.with_folders(files),
            removed: removed.cloned().collect(),
            growing: Vec::new(),
        };

        let results = without(results, &later);
        let removed = self.edits.removed.clone();
        Self { edits: Manifest { removed, ..without(self.edits, &results) }, results }
    }

    /// Adds edits, which replace results.
    pub(crate) fn with_edits(self, new: &Manifest) -> Self {
        let all = self.edits.removed.iter().chain(&new.removed);
        let removed: BTreeSet<_> = all.filter(|path| new.find(path).is_none()).collect();
        let removed = removed.into_iter().cloned().collect();

        let edits = Manifest { removed, ..with_results(&self.edits, new) };
        Self { results: without(self.results, new), edits }
    }

    /// Removes from `offered` what a job with the `submitted` files cannot take, and returns the
    /// paths of those files. A folder stays while anything is in it. Only a running task can tell
    /// whether an edit may replace a result, and it has decided that already.
    pub(crate) fn refuse(
        &self,
        offered: &mut Manifest,
        submitted: &Manifest,
        is_running: bool,
    ) -> Vec<ByteBuf> {
        let mut removed: BTreeSet<ByteBuf> =
            std::mem::take(&mut offered.removed).into_iter().collect();
        let is_result = |path: &[u8]| {
            !is_running && self.results.find(path).is_some_and(|entry| entry.kind != Kind::Folder)
        };
        removed.retain(|path| !is_result(path));

        let present = with_results(&with_results(submitted, &self.edits), &self.results);
        let staying = present.entries.iter().filter(|entry| !removed.contains(&entry.path));
        let filled: BTreeSet<&[u8]> =
            staying.flat_map(|entry| ancestors(split(&entry.path).0)).collect();
        offered.removed =
            removed.iter().filter(|path| !filled.contains(&path[..])).cloned().collect();

        let refused = offered.entries.extract_if(.., |Entry { path, kind, .. }| {
            is_result(path) || *kind != Kind::Folder && filled.contains(&path[..])
        });
        let mut refused: Vec<ByteBuf> = refused.map(|entry| entry.path).collect();
        let all: Vec<_> = offered.entries.iter().map(|entry| entry.path.clone()).collect();
        offered.entries = without_orphans(std::mem::take(&mut offered.entries).into_iter());
        refused.extend(all.into_iter().filter(|path| offered.find(path).is_none()));
        refused
    }
}

/// The edits that replace results of earlier jobs, because they were made after those. A downloaded
/// result has the time that it had on its node. `None` if there are no such edits.
pub(crate) fn later_edits(edits: &Manifest, inherited: &Manifest) -> Option<Manifest> {
    let later = edits.entries.iter().filter(|edit| {
        let is_older =
            |result: &Entry| result.kind != Kind::Folder && result.modified < edit.modified;
        edit.kind != Kind::Folder && inherited.find(&edit.path).is_some_and(is_older)
    });
    let entries = edits.with_folders(later);
    (!entries.is_empty()).then(|| entries.into())
}

/// The changes in `older` that `newer` has not replaced. Both may have the same folder.
fn without(mut older: Manifest, newer: &Manifest) -> Manifest {
    let deleted: BTreeSet<&ByteBuf> = newer.removed.iter().collect();
    let stays = |entry: &Entry| match newer.find(&entry.path) {
        Some(other) => entry.kind == Kind::Folder && other.kind == Kind::Folder,
        None => !deleted.contains(&entry.path),
    };

    older.entries = without_orphans(older.entries.into_iter().filter(stays));
    older.removed.retain(|path| newer.find(path).is_none());
    older
}

impl Store {
    /// The overlay with this hash. It is empty without a hash, or if it is not here.
    pub(crate) async fn overlay(&self, hash: Option<FileHash>) -> io::Result<Overlay> {
        let Some(hash) = hash else { return Ok(Overlay::default()) };
        let Some(bytes) = self.manifest(hash).await? else { return Ok(Overlay::default()) };
        let whole = self.decode(hash, Arc::clone(&bytes)).await?;

        let split = move || {
            let edits = Appendix::read(&bytes).edits.unwrap_or_default();
            // Another node has written the list. Only the manifest's entries have contents here.
            let is_stored = |entry: &Entry| {
                entry.kind == Kind::Folder || whole.find(&entry.path) == Some(entry)
            };
            if edits.check().is_err() || !edits.entries.iter().all(is_stored) {
                return Err(io::Error::other("the list of the job's edits is damaged"));
            }
            Ok(Overlay::split(&whole, edits))
        };
        self.disk.run(split).await
    }

    /// Lets git in the copy of a project see the edits with which its task starts.
    pub(crate) async fn show_edits(
        &self,
        project: Project,
        edits: Manifest,
        owner: &CopyOwner,
    ) -> io::Result<Project> {
        if edits == Manifest::default() {
            return Ok(project);
        }
        let owner = owner.account.as_ref().map(|account| (account.uid, account.gid));

        let show = move || {
            let paths = edits.entries.iter().map(|entry| &entry.path).chain(&edits.removed);
            let edited = paths.map(|path| path.as_slice()).collect();
            show_edits(&File::open(&project.folder)?.into(), owner, &project.copies, &edited);
            Ok(project)
        };
        self.disk.run(show).await
    }

    /// Stores an overlay whose contents are in the stored manifests `sources`, and which gets their
    /// private folders. Returns when it is on the disk.
    pub(crate) async fn add_overlay(
        &self,
        overlay: Overlay,
        sources: &[FileHash],
    ) -> io::Result<FileHash> {
        let whole = overlay.whole();
        whole.check().map_err(io::Error::other)?;
        let mut private = PrivateFolders::default();
        for source in sources {
            private.add(self.private_folders(*source).await?);
        }

        let mut bytes = private.encode(&whole);
        if overlay.edits != Manifest::default() {
            let appendix = Appendix { edits: Some(overlay.edits), ..Appendix::default() };
            if !appendix.append_to(&mut bytes) {
                return Err(io::Error::other("the job has too many edits and results"));
            }
        }

        self.add_saved(bytes, whole).await
    }

    /// Stores a manifest whose contents are here. Returns when it is on the disk.
    pub(super) async fn add_saved(&self, bytes: Vec<u8>, whole: Manifest) -> io::Result<FileHash> {
        let hash = super::hash(&bytes);
        if self.manifest(hash).await?.is_none() {
            self.add(hash, (bytes.into(), Arc::new(whole))).await;
        }
        if !self.saved(hash).await {
            return Err(io::Error::other("the disk does not keep them"));
        }
        Ok(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words are `folder/`, `file=SIZE` and `-deleted`.
    fn manifest(words: &str) -> Manifest {
        let mut manifest = Manifest::default();
        for word in words.split_whitespace() {
            if let Some((path, size)) = word.split_once('=') {
                let hash = FileHash([0; 32]);
                let size = size.parse().unwrap();
                let kind = Kind::File { hash, size, executable: false, private: false };
                manifest.entries.push(Entry::new(path, kind));
            } else if let Some(path) = word.strip_prefix('-') {
                manifest.removed.push(ByteBuf::from(path));
            } else {
                manifest.entries.push(Entry::new(word.trim_end_matches('/'), Kind::Folder));
            }
        }
        manifest
    }

    fn overlay(edits: &str, results: &str) -> Overlay {
        Overlay { edits: manifest(edits), results: manifest(results) }
    }

    #[test]
    fn the_later_of_an_edit_and_a_result_counts() {
        let listed_with = manifest("early=1 kept=1 lost=1");
        let present = overlay("early=1 kept=1 late=1 lost=1 -gone", "old=1");
        let merged = present.with_results(manifest("early=2 gone=2 late=2 -lost"), &listed_with);
        assert_eq!(merged, overlay("kept=1 late=1 -gone", "early=2 -lost"));

        let edited = merged.with_edits(&manifest("early=3 gone=3 lost=3 -kept"));
        assert_eq!(edited, overlay("early=3 gone=3 late=1 lost=3 -kept", ""));
    }

    #[test]
    fn a_stored_overlay_is_the_same_again() {
        let before = overlay("lib/ lib/a=1 -b", "lib/ lib/c=2 -d");
        assert_eq!(Overlay::split(&before.whole(), before.edits.clone()), before);
    }

    #[test]
    fn a_waiting_job_keeps_its_results_and_the_folders_with_other_files() {
        let submitted = manifest("data/ data/set/ lib/ lib/a=1 runs/");
        let present = overlay("", "last=2 runs/ runs/best=2");
        let mut offered = manifest("last=3 new=3 runs=3 -data -lib -lib/a");

        let refused = present.refuse(&mut offered, &submitted, false);
        assert_eq!(refused, ["last", "runs"].map(ByteBuf::from));
        assert_eq!(offered, manifest("new=3 -lib -lib/a"));
    }
}
