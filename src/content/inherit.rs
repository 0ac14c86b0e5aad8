//! Merges the results of the jobs before a task, and gets the contents that are still current.

use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use serde_bytes::ByteBuf;
use tokio::sync::watch;

use super::checksums::Checksums;
use super::fetch::{FetchError, manifest, receive_all};
use super::incoming::{Incoming, Target};
use super::private_folders::PrivateFolders;
use super::selection::Selection;
use super::store::{Folders, Store};
use super::with_results;
use crate::fs::below::open_file_below;
use crate::fs::space::Space;
use crate::model::files::{ENTRIES_MAX, Entry, FileHash, Manifest, ManifestError};
use crate::model::transfer::ToSource;
use crate::runtime::WorkFolder;
use crate::wire::stream::Ends;

/// Results of this node with so many bytes are copied from their task, not through the store.
const DIRECT_MIN: u64 = 4 * 1024 * 1024;

/// What a task gets from the jobs before it.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    /// The changes to the files of its job.
    pub(crate) changes: Manifest,
    pub(super) private_folders: PrivateFolders,
    /// The folder of a task, and the path in it, for contents that are not in the store.
    direct: HashMap<FileHash, (PathBuf, ByteBuf)>,
    /// The store keeps their contents.
    stored: Vec<Arc<Manifest>>,
}

impl Store {
    /// Stores what a job with the `given` files inherits, for [`Merge::for_store`]. Returns when it
    /// is on the disk.
    pub(crate) async fn add_inherited(
        &self,
        inherited: &Inherited,
        given: &Manifest,
    ) -> io::Result<FileHash> {
        let changes = &inherited.changes;
        let entries = with_results(given, changes).with_folders(changes.entries.iter());
        let whole = Manifest { entries, ..changes.clone() };
        whole.check().map_err(io::Error::other)?;
        let bytes = inherited.private_folders.encode(&whole);
        self.add_saved(bytes, whole).await
    }

    /// The reverse, for a manifest whose contents are here.
    pub(crate) async fn inherited(
        &self,
        hash: FileHash,
        whole: Arc<Manifest>,
    ) -> io::Result<Inherited> {
        Ok(Inherited {
            changes: Manifest::clone(&whole),
            private_folders: self.private_folders(hash).await?,
            direct: HashMap::new(),
            stored: vec![whole],
        })
    }
}

impl Inherited {
    /// Opens a content that is not in the store. Blocks.
    pub(super) fn open(&self, content: FileHash) -> Option<File> {
        let (task, path) = self.direct.get(&content)?;
        let folder = WorkFolder::open(task.clone(), None).ok()??;
        let owner = folder.owner.map(|(user, _)| user);
        Some(open_file_below(&folder.top.folder, path, owner).ok()?.0)
    }
}

/// Two sources have left different things at one path, and neither has seen that of the other.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Clash {
    pub(crate) path: ByteBuf,
    pub(crate) sources: [usize; 2],
}

/// The results of numbered sources. Later ones are added first, so that no content is fetched that
/// a later one has replaced.
#[derive(Debug, Default)]
pub(crate) struct Merge {
    /// What is at each path, or that it is deleted, and which sources say so.
    claims: BTreeMap<ByteBuf, (Option<Entry>, Vec<usize>)>,
    pub(crate) clashes: Vec<Clash>,
    inherited: Inherited,
    /// The bytes of the present source that have not arrived.
    pub(crate) left: watch::Sender<u64>,
    is_for_store: bool,
}

impl Merge {
    /// One that puts all contents into the store, also those of this node's own tasks.
    pub(crate) fn for_store() -> Self {
        Self { is_for_store: true, ..Self::default() }
    }

    /// Adds the results of a source, and returns the contents that are needed of them. `gives_way`
    /// says whether the results of another source replace them.
    pub(crate) fn add(
        &mut self,
        source: usize,
        results: &Manifest,
        counts: impl Fn(&[u8]) -> bool,
        gives_way: impl Fn(usize) -> bool,
    ) -> HashSet<FileHash> {
        let written = results.entries.iter().map(|entry| (&entry.path, Some(entry)));
        let removed = results.removed.iter().filter(|path| results.find(path).is_none());
        let mut needed = HashSet::new();
        for (path, entry) in written.chain(removed.map(|it| (it, None))).filter(|it| counts(it.0)) {
            let (known, sources) = match self.claims.entry(path.clone()) {
                Occupied(claim) => claim.into_mut(),
                Vacant(claim) => {
                    needed.extend(entry.and_then(|it| Some(it.kind.content()?.0)));
                    claim.insert((entry.cloned(), vec![source]));
                    continue;
                }
            };
            if sources.iter().any(|other| gives_way(*other)) {
                continue;
            }
            if known.as_ref().map(|it| &it.kind) != entry.map(|it| &it.kind) {
                let clash = |other: &usize| Clash { path: path.clone(), sources: [source, *other] };
                self.clashes.extend(sources.first().map(clash));
            }
            sources.push(source);
        }
        needed
    }

    /// How many paths the sources have named so far.
    pub(crate) fn paths(&self) -> usize {
        self.claims.len()
    }

    /// Leaves nothing at a path, not even what the job was submitted with.
    pub(crate) fn leave_out(&mut self, path: ByteBuf) {
        self.claims.insert(path, (None, Vec::new()));
    }

    /// Gets the manifest that the other end has offered.
    pub(crate) async fn list(
        &mut self,
        hash: FileHash,
        store: &Store,
        ends: &mut Ends,
    ) -> Result<Arc<Manifest>, FetchError> {
        if self.claims.len() > ENTRIES_MAX {
            return Err(ManifestError::TooMany(self.claims.len()).into());
        }
        ends.1.message(&ToSource::Manifest(hash)).await?;
        let (bytes, results) = manifest(&mut ends.0, hash, &store.disk).await?;
        Selection::everything().check(&results)?;
        self.inherited.private_folders.add(PrivateFolders::read(&bytes));
        Ok(results)
    }

    /// Gets contents of that manifest. `here` is the folder of its task, if that has run here.
    pub(crate) async fn fetch(
        &mut self,
        (results, mut needed): (Arc<Manifest>, HashSet<FileHash>),
        here: Option<PathBuf>,
        store: &Store,
        ends: &mut Ends,
    ) -> Result<(), FetchError> {
        if let Some(task) = here.filter(|_| !self.is_for_store && results.bytes() >= DIRECT_MIN) {
            let folder = task.clone();
            let read = move || {
                Ok(WorkFolder::open(folder, None)?.map(|it| Checksums::of(&it).of_files(&it)))
            };
            for (path, content) in store.disk.run(read).await?.unwrap_or_default() {
                let found = results.find(&path).and_then(|it| it.kind.content());
                if found.is_some_and(|it| it.0 == content && it.1 >= DIRECT_MIN)
                    && needed.remove(&content)
                {
                    self.inherited.direct.insert(content, (task.clone(), path));
                }
            }
        }
        let stays = store.removing.read().await;
        store.keep_contents(&results);
        self.inherited.stored.push(Arc::clone(&results));
        let part = Part { folders: store.folders.clone(), needed };
        let prepare = move || {
            let incoming = Incoming::new(part, results)?;
            Space::of(&incoming.target.folders.root)?.check_room(incoming.left)?;
            Ok(incoming)
        };
        let incoming = store.disk.run(prepare).await?;
        drop(stays);
        receive_all(incoming, ends, &store.disk, &self.left).await?;
        store.grown.notify_one();
        Ok(ends.1.message(&ToSource::Done).await?)
    }

    pub(crate) fn finish(mut self) -> Inherited {
        for (path, (entry, _)) in self.claims {
            match entry {
                Some(entry) => self.inherited.changes.entries.push(entry),
                None => self.inherited.changes.removed.push(path),
            }
        }
        self.inherited
    }
}

/// A store that takes only some contents of a manifest.
struct Part {
    folders: Folders,
    needed: HashSet<FileHash>,
}

impl Target for Part {
    type New = PathBuf;

    fn missing(&mut self, manifest: &Manifest) -> io::Result<Vec<u32>> {
        let Self { folders, needed } = self;
        let is_missing = |index: &u32| {
            manifest.content(*index).is_some_and(|(content, size)| {
                let may_use = folders.sender.as_ref().is_some_and(|it| it.has(content));
                needed.remove(&content)
                    && !(may_use && folders.has(content, size) && folders.check_once(content))
            })
        };
        Ok((0..).take(manifest.entries.len()).filter(is_missing).collect())
    }

    fn create(&mut self, entry: &Entry) -> io::Result<(File, PathBuf)> {
        self.folders.create(entry)
    }

    fn begun(&mut self, entry: &Entry) -> Option<(File, Self::New)> {
        self.folders.begun(entry)
    }

    fn suspend(&mut self, entry: &Entry, new: Self::New) {
        self.folders.suspend(entry, new);
    }

    fn keep(&mut self, entry: &Entry, file: File, new: PathBuf) -> io::Result<()> {
        self.folders.keep(entry, file, new)
    }

    fn discard(&mut self, new: PathBuf) {
        self.folders.discard(new);
    }
}
