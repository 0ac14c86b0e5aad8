//! Creates the files of a data set from its packs.
//!
//! Packs come from other machines, and one may have a link where another one has a folder. So all
//! folders and files are created before the first link: nothing is ever written through a link, and
//! each link is in a real folder.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, fchmod, futimens, openat, utimensat};

use super::copy::CopyError;
use super::pack::{ITEMS_MAX, Index, Item, Packed, is_pack};
use super::parallel::map_each;
use super::store::Folders;
use crate::fs::space::Space;
use crate::fs::stamp::timestamps;
use crate::model::files::{Entry, FileHash, Manifest, split};

/// Bytes of a pack that are read at once.
const PIECE: usize = 1024 * 1024;

/// The unit in which most file systems give space to files and folders.
const BLOCK: u64 = 4096;

/// A data set whose packs have their files, but not yet their links.
pub(super) struct Unpacked {
    /// The packs that have links or folders.
    unfinished: Vec<FileHash>,
    pub(super) files: usize,
}

impl Folders {
    /// Creates the files and the folders of all packs in a manifest.
    pub(super) fn unpack(&self, manifest: &Manifest, to: &Path) -> Result<Unpacked, CopyError> {
        let packs: Vec<&Entry> = manifest.entries.iter().filter(|it| is_pack(it)).collect();
        self.check_room(&packs, Space::of(&self.root)?)?;
        let counts = map_each(&packs, |entry| {
            let Some((content, _)) = entry.kind.content() else { return Ok((None, 0)) };
            let unpacked = self.open(content).and_then(|pack| unpack(pack, content, to));
            match unpacked {
                Ok((files, items)) => Ok(((files < items).then_some(content), files)),
                Err(error) if self.is_intact(content) => Err(CopyError::Io(error)),
                Err(_) => {
                    let path = String::from_utf8_lossy(&entry.path).into_owned();
                    Err(CopyError::Missing { path, is_carried: false })
                }
            }
        })?;
        let files = counts.iter().map(|(_, files)| files).sum();
        Ok(Unpacked { unfinished: counts.iter().filter_map(|it| it.0).collect(), files })
    }

    /// Refuses packs whose files would fill the disk. Tiny files take many times their bytes.
    fn check_room(&self, packs: &[&Entry], space: Space) -> io::Result<()> {
        let needs = map_each(packs, |entry| {
            let index = entry.kind.content().and_then(|(pack, _)| self.index(pack).ok());
            // A damaged pack is noticed when it is unpacked.
            let items = index.and_then(|index| index.items().ok()).unwrap_or_default();
            let blocks = items.iter().map(|item| item.size().map_or(1, |it| it.div_ceil(BLOCK)));
            io::Result::Ok((items.len(), blocks.fold(0, u64::saturating_add)))
        })?;
        let items: usize = needs.iter().map(|(items, _)| items).sum();
        if items > ITEMS_MAX {
            return Err(io::Error::other(format!("the data has more than {ITEMS_MAX} files")));
        }
        let blocks = needs.iter().map(|(_, blocks)| *blocks).fold(0, u64::saturating_add);
        space.check_files(items as u64)?;
        space.check_room(blocks.saturating_mul(BLOCK))
    }

    /// The index of a stored pack.
    pub(super) fn index(&self, pack: FileHash) -> io::Result<Index> {
        Index::read(&mut self.open(pack)?)
    }

    /// Creates the links of a data set. Then closes its folders, and gives them their times.
    pub(super) fn finish_unpacking(&self, unpacked: &Unpacked, to: &Path) -> io::Result<()> {
        for pack in &unpacked.unfinished {
            for item in self.index(*pack)?.items()? {
                if let Packed::Link(target) = &item.1 {
                    symlink(OsStr::from_bytes(target), item.at(to))?;
                }
            }
        }
        for pack in &unpacked.unfinished {
            for item in self.index(*pack)?.items()?.iter().filter(|item| item.size().is_none()) {
                if item.1 == Packed::Folder {
                    fs::set_permissions(item.at(to), Permissions::from_mode(0o555))?;
                }
                if let Some(modified) = item.2 {
                    utimensat(CWD, item.at(to), &timestamps(modified), AtFlags::SYMLINK_NOFOLLOW)?;
                }
            }
        }
        Ok(())
    }
}

/// Creates the files of one pack, and all its folders. Returns how many files and items it has.
fn unpack(pack: File, expected: FileHash, to: &Path) -> io::Result<(usize, usize)> {
    let mut pack = BufReader::with_capacity(PIECE, Hashing(pack, blake3::Hasher::new()));
    let items = Index::read(&mut pack)?.items()?;
    let mut open: Option<(&[u8], OwnedFd)> = None;
    let mut files = 0;
    for item in &items {
        let parent = if item.1 == Packed::Folder { &item.0 } else { split(&item.0).0 };
        let (_, folder) = match &mut open {
            Some(known) if known.0 == parent => known,
            other => {
                let path = to.join(OsStr::from_bytes(parent));
                fs::create_dir_all(&path)?;
                other.insert((parent, File::open(path)?.into()))
            }
        };
        if let Some(size) = item.size() {
            create(item, folder, &mut (&mut pack).take(size))?;
            files += 1;
        }
    }
    let has_more = !pack.fill_buf()?.is_empty();
    match !has_more && FileHash(pack.get_ref().1.finalize().into()) == expected {
        true => Ok((files, items.len())),
        false => Err(io::Error::new(io::ErrorKind::InvalidData, "a pack has other contents")),
    }
}

fn create(item: &Item, folder: &OwnedFd, content: &mut io::Take<impl BufRead>) -> io::Result<()> {
    let mode =
        Mode::from_raw_mode(if matches!(item.1, Packed::Program(_)) { 0o555 } else { 0o444 });
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(folder, split(&item.0).1, flags, mode)?);
    while content.limit() > 0 {
        let length = match content.fill_buf()? {
            [] => return Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => file.write_all(bytes).map(|()| bytes.len())?,
        };
        content.consume(length);
    }
    // The umask of the daemon may close it to the users of tasks.
    fchmod(&file, mode)?;
    Ok(item.2.map_or(Ok(()), |modified| futimens(&file, &timestamps(modified)))?)
}

/// Takes the hash of all that is read.
struct Hashing(File, blake3::Hasher);

impl Read for Hashing {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.update(&buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::pack::PACK;
    use crate::content::{Store, hash};
    use crate::model::files::Kind;

    /// Stores packs without file contents.
    fn store(root: &Path, packs: &[&[(&str, Packed)]]) -> (Folders, Vec<Entry>) {
        let folders = Store::open(root.join("store"), None).unwrap().folders;
        let entries = packs.iter().enumerate().map(|(number, items)| {
            let item =
                |it: &(&str, Packed)| Item(it.0.as_bytes().to_vec().into(), it.1.clone(), None);
            let index = Index::new(&items.iter().map(item).collect::<Vec<_>>());
            let (hash, size) = (hash(index.bytes()), index.bytes().len() as u64);
            fs::create_dir_all(folders.content(hash).parent().unwrap()).unwrap();
            fs::write(folders.content(hash), index.bytes()).unwrap();
            let kind = Kind::File { hash, size, executable: false, private: false };
            Entry::new(format!("{PACK}{number}"), kind)
        });
        let entries = entries.collect();
        (folders, entries)
    }

    /// Unpacks such packs into `data`.
    fn unpack_all(root: &Path, packs: &[&[(&str, Packed)]]) -> Result<(), CopyError> {
        let (folders, entries) = store(root, packs);
        let unpacked = folders.unpack(&entries.into(), &root.join("data"))?;
        Ok(folders.finish_unpacking(&unpacked, &root.join("data"))?)
    }

    #[test]
    fn nothing_is_created_through_a_link_of_another_pack() {
        let link = |to: &str| Packed::Link(to.as_bytes().to_vec().into());
        let up = [("a/b/top", link("../.."))];
        for through in [link("../../.."), Packed::File(0), Packed::Folder] {
            let root = tempfile::tempdir().unwrap();
            let refused = unpack_all(root.path(), &[&up, &[("a/b/top/out", through)]]);
            assert!(matches!(refused, Err(CopyError::Io(_))), "{refused:?}");
            assert!(root.path().join("data/out").symlink_metadata().is_err());
        }
    }

    #[test]
    fn tiny_files_need_a_block_and_an_inode_each() {
        let root = tempfile::tempdir().unwrap();
        let (folders, entries) = store(root.path(), &[&vec![("a", Packed::File(1)); 1_000]]);
        let check = |free, files| {
            let space = Space { free, size: free, files: Some(files) };
            folders.check_room(&[&entries[0]], space).map_err(|error| error.to_string())
        };
        assert_eq!(check(5 << 20, 2_000), Ok(()));
        assert!(check(3 << 20, 2_000).unwrap_err().starts_with("no storage space for 4 MiB"));
        assert!(check(5 << 20, 900).unwrap_err().starts_with("cannot create 1000 files"));
    }

    #[test]
    fn a_pack_that_is_shorter_than_its_files_is_refused_and_not_fetched_again() {
        let root = tempfile::tempdir().unwrap();
        let refused = unpack_all(root.path(), &[&[("a", Packed::File(1))]]);
        assert!(matches!(refused, Err(CopyError::Io(_))), "{refused:?}");
    }
}
