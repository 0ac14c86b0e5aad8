//! The hashes of the files that an ended task has written.
//!
//! They are taken when the task ends, or when a file is first asked for. A file that differs later
//! is damaged. They also let a node use the results of one job as files of the next, so that they
//! do not cross the network again.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde_bytes::ByteBuf;

use super::{Selection, Source, hash};
use crate::fs::below::open_file_below;
use crate::model::cbor;
use crate::model::files::{FileHash, Manifest, join};
use crate::model::order::CollectMap as _;
use crate::runtime::{ChangeRecord, WorkFolder};

/// Most bytes that are read of the record. It is a sequence of lists, each with its own hash, so
/// that damage to it is not taken for damage to a result.
const CHECKSUMS_MAX: u64 = 256 * 1024 * 1024;

/// More bytes than this are hashed only when they are asked for. They may be a file with holes.
const SEALED_MAX: u64 = 200 * 1000 * 1000 * 1000;

/// The element of an array that has a folder of its own, and a path in the topmost folder.
type Name = (Option<u32>, ByteBuf);

/// The hashes for one folder of a task. All methods block.
pub(crate) struct Checksums {
    task: PathBuf,
    element: Option<u32>,
}

impl Checksums {
    pub(crate) fn of(folder: &WorkFolder) -> Self {
        Self { task: folder.path.clone(), element: folder.element }
    }

    /// Takes the hashes of all that an ended task has written.
    pub(crate) fn seal(folder: WorkFolder) -> io::Result<()> {
        let checksums = Self::of(&folder);
        let source = Source::changes_in(folder);
        let everything = Selection::everything();
        let mut found = source.find(&everything).map_err(io::Error::other)?;
        if found.bytes > 0 && found.bytes <= SEALED_MAX {
            let manifest = source.read(&mut found, |_| true).map_err(io::Error::other)?;
            checksums.damaged(b"", &manifest);
        }
        Ok(())
    }

    /// The hashes that were taken, by the paths of their files.
    pub(crate) fn known(&self) -> BTreeMap<ByteBuf, FileHash> {
        let own = read(&self.task).into_iter().filter(|((element, _), _)| *element == self.element);
        own.map(|((_, path), content)| (path, content)).collect_map()
    }

    /// The same without those of links, which are the hashes of the files behind them.
    pub(super) fn of_files(&self, folder: &WorkFolder) -> BTreeMap<ByteBuf, FileHash> {
        let mut known = self.known();
        known.retain(|path, _| folder.top.linked_file(path).is_none());
        known
    }

    /// The files in the folder `above` whose contents are not what they were. Remembers the hashes
    /// of those that are new.
    pub(crate) fn damaged(&self, above: &[u8], manifest: &Manifest) -> Vec<ByteBuf> {
        let known = read(&self.task);
        let mut damaged = Vec::new();
        let mut new = Vec::new();
        for entry in &manifest.entries {
            let Some((content, _)) = entry.kind.content() else { continue };
            let name = (self.element, join(above, &entry.path).into());
            match known.get(&name) {
                Some(known) if *known != content => damaged.push(entry.path.clone()),
                Some(_) => {}
                None => new.push((name, content)),
            }
        }
        if !new.is_empty() {
            // Results can be fetched from a full disk, too.
            let _ = self.append(&new);
        }
        damaged
    }

    fn append(&self, new: &[(Name, FileHash)]) -> io::Result<()> {
        let list = cbor::encode(&new);
        let mut file = ChangeRecord::Checksums.open_append(&self.task)?;
        file.write_all(&cbor::encode(&(hash(&list), ByteBuf::from(list))))?;
        file.sync_data()
    }
}

fn read(task: &Path) -> HashMap<Name, FileHash> {
    let bytes = ChangeRecord::Checksums.read(task, CHECKSUMS_MAX);
    let mut rest = bytes.as_slice();
    let mut known = HashMap::new();
    while let Ok((sum, list)) = cbor::next::<(FileHash, ByteBuf)>(&mut rest) {
        let list = (hash(&list) == sum).then(|| cbor::decode::<Vec<_>>(&list).ok());
        for (name, content) in list.flatten().unwrap_or_default() {
            known.entry(name).or_insert(content);
        }
    }
    known
}

/// The files that some ended tasks have written, by their contents.
pub(super) struct Written<'a>(HashMap<FileHash, (&'a Path, Name)>);

impl<'a> Written<'a> {
    /// `tasks` are the paths of their folders.
    pub(super) fn by(tasks: &'a [PathBuf]) -> Self {
        let files = |task: &'a PathBuf| {
            let known = read(task).into_iter();
            known.map(|(name, content)| (content, (task.as_path(), name)))
        };
        Self(tasks.iter().flat_map(files).collect())
    }

    /// Opens a file that had this content.
    pub(super) fn open(&self, content: FileHash) -> Option<File> {
        let (task, (element, path)) = self.0.get(&content)?;
        let folder = WorkFolder::open(task.to_path_buf(), *element).ok()??;
        let owner = folder.owner.map(|(user, _)| user);
        open_file_below(&folder.top.folder, path, owner).ok().map(|(file, _)| file)
    }
}
