//! Divides a data set with many files into packs (`content/pack.rs`).
//!
//! Where a pack ends depends on the path of its last file, so a new file changes only one pack. The
//! hash of a pack is remembered with the stamps of all its files, and an unchanged one is not read.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::cache::Version;
use super::hashes::{cache, hashed, known, remember};
use super::rules::OWN;
use super::scan::{Found, LeftOut, Role, Scan, What, has_more_than, stream_data};
use crate::client::Error;
use crate::clock;
use crate::content::{INDEX_MAX, ITEMS_MAX, Index, Item, Open, Opened, PACK, Packed};
use crate::content::{hash, hash_file, map_each};
use crate::model::files::{Entry, Kind, Manifest, split};
use crate::model::time::WallTime;

/// A data set with no more files, folders and links has no packs.
const UNPACKED_MAX: usize = 4_096;

/// Files of at least this size stay entries of the manifest, until it has so many. A node stores
/// them once for all versions of a data set.
const LARGE: u64 = 1024 * 1024;
const LARGE_MAX: usize = 100_000;

/// The average number of items in a pack.
const ITEMS: u16 = 1_024;

/// Bytes at which a pack ends. They double after every so many packs, so that any data set fits
/// into a manifest.
const BYTES: u64 = 32 * 1024 * 1024;
const DOUBLED_AFTER: usize = 10_000;

/// What an item takes in an index besides its path and the target of its link, at most.
const ITEM_BYTES: usize = 40;

/// A data set in packs.
pub(super) struct PackedData {
    pub(super) manifest: Manifest,
    pub(super) left_out: Vec<LeftOut>,
    root: PathBuf,
    /// By their names in the manifest.
    packs: Arc<BTreeMap<Vec<u8>, Pack>>,
}

struct Pack {
    index: Index,
    files: usize,
    size: u64,
    /// Set if its hash may be remembered.
    version: Option<Version>,
}

/// A pack that is not complete.
#[derive(Default)]
struct Filling {
    items: Vec<Item>,
    bytes: u64,
    index_bytes: usize,
    /// What tells that its files are unchanged, besides the index.
    stamps: Vec<u8>,
    has_unsettled: bool,
}

#[derive(Default)]
struct Packer {
    files: Filling,
    /// Folders and links.
    others: Filling,
    packs: BTreeMap<Vec<u8>, Pack>,
    /// The large files, and the folders that they are in.
    large: BTreeMap<Vec<u8>, Found>,
    count: usize,
    /// In nanoseconds since 1970.
    now: WallTime,
}

/// Whether the data in a folder is worth packs.
pub(super) fn needs_packs(root: &Path, role: Role) -> Result<bool, Error> {
    has_more_than(UNPACKED_MAX, root, role)
}

impl Packer {
    fn add(&mut self, found: Found) {
        if found.stamp().is_some_and(|stamp| stamp.size >= LARGE) && self.large.len() < LARGE_MAX {
            let mut folder = split(&found.path).0;
            while !folder.is_empty() && !self.large.contains_key(folder) {
                let above = Found { path: folder.to_vec(), what: What::Folder, modified: None };
                self.large.insert(folder.to_vec(), above);
                folder = split(folder).0;
            }
            self.large.insert(found.path.clone(), found);
            return;
        }
        let pack = if found.stamp().is_some() { &mut self.files } else { &mut self.others };
        pack.index_bytes += found.path.len() + ITEM_BYTES;
        let what = match found.what {
            What::File { stamp, executable, .. } => {
                pack.bytes += stamp.size;
                pack.has_unsettled |= !stamp.is_settled(self.now);
                pack.stamps.extend(stamp.inode.to_le_bytes());
                pack.stamps.extend(stamp.changed.to_le_bytes());
                if executable { Packed::Program(stamp.size) } else { Packed::File(stamp.size) }
            }
            What::Folder => Packed::Folder,
            What::Link(to) => {
                pack.index_bytes += to.len();
                Packed::Link(to.into())
            }
        };
        let [first, second, ..] = hash(&found.path).0;
        pack.items.push(Item(found.path.into(), what, found.modified));
        if u16::from_le_bytes([first, second]).is_multiple_of(ITEMS)
            || pack.bytes >= BYTES << (self.packs.len() / DOUBLED_AFTER).min(16)
            || pack.index_bytes >= INDEX_MAX / 2
        {
            self.packs.extend(std::mem::take(pack).finish());
        }
    }
}

impl Filling {
    /// The pack and its name. The next version of the pack mostly has the same one.
    fn finish(self) -> Option<(Vec<u8>, Pack)> {
        let name = format!("{PACK}{}", &hash(&self.items.first()?.0).to_string()[..32]);
        let index = Index::new(&self.items);
        let version =
            (!self.has_unsettled).then(|| hash(&[index.bytes(), &self.stamps].concat()).0);
        let files = self.items.iter().filter_map(Item::size).count();
        let size = index.bytes().len() as u64 + self.bytes;
        Some((name.into(), Pack { index, files, size, version }))
    }
}

impl PackedData {
    /// Lists the data in a folder, and reads what has changed since the last time. Blocks.
    pub(super) fn read(root: &Path, role: Role) -> Result<Self, Error> {
        let mut packer = Packer { now: clock::wall(), ..Packer::default() };
        let left_out = stream_data(root, role, |found| {
            packer.count += 1;
            packer.add(found);
            if packer.count > ITEMS_MAX {
                let told = format!("{} has more than {ITEMS_MAX} files", root.display());
                return Err(Error::usage(told).hint("name its directories with a --data each"));
            }
            Ok(())
        })?;
        let Packer { files, others, mut packs, large, .. } = packer;
        packs.extend(files.finish().into_iter().chain(others.finish()));
        let large = Scan { found: large.into_values().collect(), ..Scan::default() };
        let mut manifest = hashed(root, large)?;
        manifest.entries.extend(entries(root, &packs)?);
        manifest.entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(Self { manifest, left_out, root: root.to_owned(), packs: Arc::new(packs) })
    }

    /// How many of the user's files an entry of the manifest stands for, if it is a file.
    pub(super) fn files_in(&self, path: &[u8]) -> usize {
        self.packs.get(path).map_or(1, |pack| pack.files)
    }

    /// Opens the contents that the manifest names.
    pub(super) fn opener(&self) -> Open {
        let (root, packs) = (self.root.clone(), Arc::clone(&self.packs));
        Arc::new(move |entry| match packs.get(entry.path.as_slice()) {
            Some(pack) => Ok(Opened::Made(Box::new(pack.index.pack(&root)?))),
            None => File::open(root.join(OsStr::from_bytes(&entry.path))).map(Opened::File),
        })
    }
}

/// The entries of packs in a manifest.
fn entries(root: &Path, packs: &BTreeMap<Vec<u8>, Pack>) -> Result<Vec<Entry>, Error> {
    let cache = cache(&root.join(PACK));
    let known = known(cache.as_deref());
    let packs: Vec<_> = packs.iter().collect();
    let hashes = map_each(&packs, |(_, pack)| match pack.version.and_then(|it| known.get(&it)) {
        Some(hash) => io::Result::Ok(*hash),
        None => Ok(hash_file(Filled(pack.index.pack(root)?))?.0),
    });
    let hashes = hashes.map_err(|error| {
        let told = Error::usage(format!("cannot read {}/{error}", root.display()));
        told.hint(format!("if it is being written, try again; to leave it out, add it to {OWN}"))
    })?;
    let versions = packs.iter().zip(&hashes).filter_map(|(it, hash)| Some([it.1.version?, hash.0]));
    let versions: Vec<_> = versions.collect();
    if let Some(cache) = cache.filter(|_| versions.iter().any(|[it, _]| !known.contains_key(it))) {
        // Only the next time takes longer if this fails.
        let _ = remember(&cache, versions.as_flattened().as_flattened());
    }
    let entry = |((name, pack), hash): ((&Vec<u8>, &Pack), _)| {
        let kind = Kind::File { hash, size: pack.size, executable: false, private: false };
        Entry::new(name.clone(), kind)
    };
    Ok(packs.into_iter().zip(hashes).map(entry).collect())
}

/// Fills the whole buffer of each read. The hash of large pieces is several times as fast.
struct Filled<R>(R);

impl<R: io::Read> io::Read for Filled<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read(&mut buffer[filled..])? {
                0 => break,
                length => filled += length,
            }
        }
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::stamp::Stamp;

    fn pack(numbers: impl Iterator<Item = u32>, size: u64) -> Packer {
        let mut packer = Packer { now: WallTime(u64::MAX), ..Packer::default() };
        for number in numbers {
            let stamp = Stamp { size, inode: number.into(), modified: 1, changed: 1 };
            let what = What::File { stamp, executable: false, private: false };
            packer.add(Found { path: format!("a/{number:08}").into(), what, modified: Some(1) });
        }
        packer
    }

    #[test]
    fn a_new_file_changes_one_pack() {
        let versions = |packer: Packer| packer.packs.into_values().map(|it| it.version.unwrap());
        let before: Vec<_> = versions(pack((0..20_000).filter(|it| *it != 700), 10)).collect();
        let changed = versions(pack(0..20_000, 10)).filter(|it| !before.contains(it));
        assert!(before.len() > 10);
        assert_eq!(changed.count(), 1);
    }

    #[test]
    fn any_number_of_large_files_fits_into_a_manifest() {
        let packer = pack(0..LARGE_MAX as u32 + 100, BYTES);
        assert_eq!((packer.large.len(), packer.packs.len()), (LARGE_MAX, 101));
    }
}
