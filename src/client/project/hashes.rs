//! Makes the manifest of a project. Reads only files that have changed since the last time.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use super::cache::{Cache, Version, version};
use super::scan::{Found, Scan, What, unless_gone};
use crate::client::Error;
use crate::clock;
use crate::content::{has_writer, hash, hash_start, map_parallel};
use crate::model::files::{Entry, FileHash, Kind, Manifest};

/// Hashes are remembered only for projects with more bytes: others are read as fast.
const REMEMBERED_MIN: u64 = 1024 * 1024;

/// Most bytes that are read only to learn whether a transfer exceeds its limit. The other side may
/// already have files that are new here.
pub(super) const UNASKED_READ_MAX: u64 = 4_000_000_000;

/// The hashes of an earlier time. In their file, each follows its version.
type Known = HashMap<Version, FileHash>;

/// The files of a project that have changed since the last time, and their sizes. Empty if the
/// project has no more bytes than this.
pub(in crate::client) fn unread<'a>(root: &Path, scan: &'a Scan, min: u64) -> Vec<(&'a [u8], u64)> {
    if scan.bytes() <= min {
        return Vec::new();
    }
    let (_, known) = remembered(root, scan);
    let files = scan.found.iter().filter_map(|found| Some((found.path.as_slice(), found.stamp()?)));
    let unread = files.filter(|(path, stamp)| !known.contains_key(&version(path, stamp)));
    unread.map(|(path, stamp)| (path, stamp.size)).collect()
}

/// The hashes of the last time, and where they are kept.
fn remembered(root: &Path, scan: &Scan) -> (Option<PathBuf>, Known) {
    let cache = cache(root).filter(|_| scan.bytes() >= REMEMBERED_MIN);
    let known = known(cache.as_deref());
    (cache, known)
}

/// Reads the hashes of an earlier time.
pub(super) fn known(cache: Option<&Path>) -> Known {
    let bytes = cache.and_then(|cache| fs::read(cache).ok()).unwrap_or_default();
    let (pairs, _) = bytes.as_chunks().0.as_chunks();
    pairs.iter().map(|[version, hash]| (*version, FileHash(*hash))).collect()
}

/// The manifest of a project. `root` is its folder.
pub(in crate::client) fn hashed(root: &Path, scan: Scan) -> Result<Manifest, Error> {
    let (cache, known) = remembered(root, &scan);
    let (manifest, fresh, is_new) = read(root, scan, &known)?;
    if let Some(cache) = cache.filter(|_| is_new) {
        // Only the next time takes longer if this fails.
        let _ = remember(&cache, fresh.as_flattened().as_flattened());
    }
    Ok(manifest)
}

/// The hashes of a project that one process reads again and again.
pub(in crate::client) struct Hashes(Known);

impl Hashes {
    pub(in crate::client) fn of(root: &Path) -> Self {
        Self(known(cache(root).as_deref()))
    }

    /// Whether a file need not be read.
    pub(super) fn knows(&self, found: &Found) -> bool {
        found.stamp().is_some_and(|stamp| self.0.contains_key(&version(&found.path, stamp)))
    }

    pub(super) fn manifest(&mut self, root: &Path, scan: Scan) -> Result<Manifest, Error> {
        let (manifest, fresh, _) = read(root, scan, &self.0)?;
        self.0 = fresh.into_iter().map(|[version, hash]| (version, FileHash(hash))).collect();
        Ok(manifest)
    }
}

/// The manifest, the versions and hashes that may be remembered, and whether one of those is new.
fn read(
    root: &Path,
    scan: Scan,
    known: &Known,
) -> Result<(Manifest, Vec<[Version; 2]>, bool), Error> {
    let contents = map_parallel(&scan.found, |(), _, found| content(root, found, known))?;
    let (mut fresh, mut is_new) = (Vec::new(), false);
    let mut manifest = Manifest::default();
    for (Found { path, what, modified }, content) in scan.found.into_iter().zip(contents) {
        let kind = match what {
            What::Folder => Kind::Folder,
            What::Link(to) => Kind::Link(to.into()),
            What::File { executable, private, .. } => {
                let Some(Content { hash, size, version, was_read }) = content else { continue };
                fresh.extend(version.map(|version| [version, hash.0]));
                is_new |= was_read && version.is_some();
                Kind::File { hash, size, executable, private }
            }
        };
        manifest.entries.push(Entry { path: path.into(), kind, modified });
    }
    Ok((manifest, fresh, is_new))
}

/// What is in a file.
struct Content {
    hash: FileHash,
    size: u64,
    /// Set if the hash may be remembered.
    version: Option<Version>,
    was_read: bool,
}

/// `None` if this is no file, or not there any more.
fn content(root: &Path, found: &Found, known: &Known) -> Result<Option<Content>, Error> {
    let Some(stamp) = found.stamp() else { return Ok(None) };
    let version = version(&found.path, stamp);
    if let Some(&hash) = known.get(&version) {
        return Ok(Some(Content {
            hash,
            size: stamp.size,
            version: Some(version),
            was_read: false,
        }));
    }
    let mut version = stamp.is_settled(clock::wall()).then_some(version);
    let path = root.join(std::ffi::OsStr::from_bytes(&found.path));
    let file = File::open(&path).inspect(|file| _ = version.take_if(|_| has_writer(file)));
    let read = file.and_then(|file| hash_start(&file, file.metadata()?.len(), |_| true));
    let read = unless_gone(&path, read)?;
    Ok(read.map(|(hash, size)| Content { hash, size, version, was_read: true }))
}

/// Where the hashes of a project are remembered.
pub(super) fn cache(root: &Path) -> Option<PathBuf> {
    let name = hash(&root.as_os_str().to_owned().into_vec()).to_string();
    Some(Cache::Hashes.folder()?.join(&name[..16]))
}

pub(super) fn remember(cache: &Path, known: &[u8]) -> io::Result<()> {
    let Some(folder) = cache.parent() else { return Ok(()) };
    Cache::Hashes.create_and_prune(folder)?;
    let new = cache.with_extension(std::process::id().to_string());
    fs::write(&new, known)?;
    fs::rename(new, cache)
}
