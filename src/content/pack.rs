//! Packs: many small files of a data set as one content.
//!
//! A manifest with a million entries takes gigabytes of memory, and a store needs as long for a
//! small file as for a megabyte. So the manifest of a large data set names packs in the place of
//! its small files, folders and links. Stores and transfers treat a pack like any file. Only the
//! node of a task unpacks it (`unpack.rs`).
//!
//! A pack is the length of its index in four bytes, the index, and then the contents of its files.
//! It is made from a folder while it is read, so that nobody has to write it first.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Cursor, Read, Take};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::fs::read_ahead;
use crate::model::cbor;
use crate::model::files::{Entry, Manifest, is_path, stays_inside};
use crate::model::text::printable_bytes;

/// How the names of packs begin. Files with such names never travel.
pub(crate) const PACK: &str = ".gpuvine-pack-";

/// Most files, folders and links of one data set.
pub(crate) const ITEMS_MAX: usize = 20_000_000;

/// Most bytes of an index.
pub(crate) const INDEX_MAX: usize = 2 * 1024 * 1024;

/// One file, folder or link: its path in the data set, and its modification time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item(pub(crate) ByteBuf, pub(crate) Packed, pub(crate) Option<i64>);

/// What an [`Item`] is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Packed {
    /// A file with so many bytes.
    File(u64),
    /// The same, if it can be executed.
    Program(u64),
    Folder,
    Link(ByteBuf),
}

impl Item {
    /// `None` if this is no file.
    pub(crate) const fn size(&self) -> Option<u64> {
        match self.1 {
            Packed::File(size) | Packed::Program(size) => Some(size),
            Packed::Folder | Packed::Link(_) => None,
        }
    }

    /// Where it is in a folder with the data set.
    pub(super) fn at(&self, root: &Path) -> PathBuf {
        root.join(OsStr::from_bytes(&self.0))
    }
}

/// Whether an entry in the manifest of a data set is a pack.
pub(super) fn is_pack(entry: &Entry) -> bool {
    entry.path.starts_with(PACK.as_bytes()) && entry.kind.content().is_some()
}

/// The bytes that the packs of a data set need a second time when they are unpacked.
pub(crate) fn packed_bytes(manifest: &Manifest) -> u64 {
    let packs = manifest.entries.iter().filter(|entry| is_pack(entry));
    packs.filter_map(|entry| Some(entry.kind.content()?.1)).fold(0, u64::saturating_add)
}

/// The beginning of a pack, with its length. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Index(Arc<[u8]>);

impl Index {
    pub(crate) fn new(items: &[Item]) -> Self {
        let index = cbor::encode(&items);
        let length = u32::try_from(index.len()).unwrap_or(u32::MAX);
        Self([&length.to_le_bytes()[..], &index].concat().into())
    }

    /// Reads the beginning of a pack.
    pub(super) fn read(pack: &mut impl Read) -> io::Result<Self> {
        let mut length = [0; 4];
        pack.read_exact(&mut length)?;
        let mut bytes = length.to_vec();
        match u32::from_le_bytes(length) as usize {
            length @ ..=INDEX_MAX => bytes.resize(4 + length, 0),
            _ => return Err(invalid("the index of a pack is too long".into())),
        }
        pack.read_exact(&mut bytes[4..])?;
        Ok(Self(bytes.into()))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes an index, which may be from another machine. No path or link leads out of the data.
    pub(super) fn items(&self) -> io::Result<Vec<Item>> {
        let items: Vec<Item> = cbor::decode(&self.0[4..])
            .map_err(|_| invalid("the index of a pack cannot be read".into()))?;
        let leads_out = |Item(path, what, _): &&Item| {
            !is_path(path) || matches!(what, Packed::Link(to) if !stays_inside(path, to))
        };
        match items.iter().find(leads_out) {
            Some(Item(path, ..)) => {
                let path = printable_bytes(&path[..path.len().min(200)]);
                Err(invalid(format!("`{path}` leads out of the data")))
            }
            None => Ok(items),
        }
    }

    /// The whole pack, with the files of this folder.
    pub(crate) fn pack(&self, root: &Path) -> io::Result<impl Read + Send + use<>> {
        let root = root.to_path_buf();
        let files = self.items()?.into_iter().filter_map(move |item| {
            Some(open(&item.at(&root), item.size()?).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", printable_bytes(&item.0)))
            }))
        });
        let files = Files { rest: read_ahead::open_early(files), current: None };
        Ok(Cursor::new(Arc::clone(&self.0)).chain(files))
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Opens a file of a pack, which must still have this size.
fn open(path: &Path, size: u64) -> io::Result<Take<File>> {
    let file = File::open(path)?;
    if file.metadata()?.len() != size {
        return Err(invalid("its size has changed".into()));
    }
    read_ahead::begin(&file);
    Ok(file.take(size))
}

/// Reads the files of a pack one after the other.
struct Files<I> {
    rest: I,
    current: Option<Take<File>>,
}

impl<I: Iterator<Item = io::Result<Take<File>>>> Read for Files<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(file) = self.current.as_mut().filter(|file| file.limit() > 0) {
                return match file.read(buffer)? {
                    0 if !buffer.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
                    length => Ok(length),
                };
            }
            let Some(file) = self.rest.next() else { return Ok(0) };
            self.current = Some(file?);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(path: &str, what: Packed) -> Item {
        Item(path.as_bytes().to_vec().into(), what, None)
    }

    #[test]
    fn a_pack_has_its_index_and_then_its_files() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("a"), "12").unwrap();
        std::fs::write(root.path().join("b"), "").unwrap();
        std::fs::write(root.path().join("c"), "3").unwrap();
        let sizes = [("a", 2), ("b", 0), ("c", 1)];
        let items = sizes.map(|(path, size)| item(path, Packed::File(size)));
        let mut pack = Index::new(&items).pack(root.path()).unwrap();
        assert_eq!(Index::read(&mut pack).unwrap().items().unwrap(), items);
        assert_eq!(io::read_to_string(pack).unwrap(), "123");
        std::fs::write(root.path().join("c"), "34").unwrap();
        let mut pack = Index::new(&items).pack(root.path()).unwrap();
        let error = io::copy(&mut pack, &mut io::sink()).unwrap_err();
        assert_eq!(error.to_string(), "c: its size has changed");
    }

    #[test]
    fn an_index_that_leads_out_or_is_too_long_is_refused() {
        let link = Packed::Link(b"../../x".to_vec().into());
        for bad in [item("../x", Packed::File(0)), item("/x", Packed::Folder), item("a/l", link)] {
            assert!(Index::new(std::slice::from_ref(&bad)).items().is_err(), "{bad:?}");
        }
        assert!(Index::read(&mut &u32::MAX.to_le_bytes()[..]).is_err());
    }
}
