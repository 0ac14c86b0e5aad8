//! Reads files to find credentials, and remembers the files that have none.

use std::collections::{HashMap, HashSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::OnceLock;

use parking_lot::Mutex;

use super::credentials::{self, Sign};
use crate::client::project::cache::{Cache, Version, version};
use crate::clock;
use crate::content::hash;
use crate::fs::kinds::{extension, is_binary_data};
use crate::fs::stamp::Stamp;

/// A search that has read less is not worth a file. Each file counts as a block at least.
const REMEMBERED_MIN: u64 = 256 * 1024;
const BLOCK: u64 = 4_096;

/// So many versions stay although a search has not met them. Other searches share the file.
const UNSEEN_MAX: usize = 100_000;

/// Nobody keeps so many keys in files of one kind.
const SAMPLES_MIN: usize = 10;

/// The search in one project or data set. All methods block, and so does dropping it.
pub(in crate::client) struct KeySearch {
    /// Its entry in the cache.
    name: String,
    /// Whether small binary files are skipped, too.
    is_for_texts: bool,
    known: OnceLock<HashSet<Version>>,
    /// The clean versions that this search has met, and the bytes that it has read of them.
    clean: Mutex<(Vec<Version>, u64)>,
}

impl KeySearch {
    pub(in crate::client) fn of(root: &Path) -> Self {
        Self::new(root, false)
    }

    /// A faster search, for files that are sent in any case.
    pub(in crate::client) fn in_texts_of(root: &Path) -> Self {
        Self::new(root, true)
    }

    fn new(root: &Path, is_for_texts: bool) -> Self {
        // Another release may know other signs.
        let subject = [root.as_os_str().as_bytes(), env!("CARGO_PKG_VERSION").as_bytes()].concat();
        let name = format!("{}-{}", if is_for_texts { "texts" } else { "keys" }, hash(&subject));
        Self { name, is_for_texts, known: OnceLock::new(), clean: Mutex::default() }
    }

    /// Whether a single path, which may be a link, probably has a key, a token or a password.
    pub(in crate::client) fn finds_at(&self, path: &Path) -> bool {
        let found = path.metadata().ok().filter(std::fs::Metadata::is_file);
        found.and_then(|found| self.sign_in(path, &Stamp::from(&found))).is_some()
    }

    /// What one of many files has. [`files_with_keys`] judges them together.
    pub(in crate::client) fn sign_in(&self, file: &Path, stamp: &Stamp) -> Option<Sign> {
        let path = file.as_os_str().as_bytes();
        let version = version(path, stamp);
        let mut read = 0;
        if !self.known().contains(&version) {
            if is_binary_data(path) {
                return None;
            }
            let is_settled = stamp.is_settled(clock::wall());
            let sign = credentials::sign_in(file, self.is_for_texts);
            if sign.is_some() || !is_settled {
                return sign;
            }
            read = stamp.size.max(BLOCK);
        }

        let (versions, bytes) = &mut *self.clean.lock();
        versions.push(version);
        *bytes = bytes.saturating_add(read);
        None
    }

    fn known(&self) -> &HashSet<Version> {
        self.known.get_or_init(|| {
            let bytes = Cache::Hashes.read(&self.name).unwrap_or_default();
            bytes.as_chunks().0.iter().copied().collect()
        })
    }
}

/// The files that probably have keys. Many files of one kind with a weak sign are samples.
pub(in crate::client) fn files_with_keys<'a>(signs: &[(&'a [u8], Sign)]) -> HashSet<&'a [u8]> {
    let kind = |path: &'a [u8]| (path.split(|byte| *byte == b'/').count(), extension(path));
    let mut counts: HashMap<_, usize> = HashMap::new();
    for (path, _) in signs.iter().filter(|(_, sign)| *sign == Sign::Weak) {
        *counts.entry(kind(path)).or_default() += 1;
    }
    let is_sample = |path| counts.get(&kind(path)).is_some_and(|count| *count >= SAMPLES_MIN);
    let keys = signs.iter().filter(|(path, sign)| *sign == Sign::Strong || !is_sample(path));
    keys.map(|(path, _)| *path).collect()
}

impl Drop for KeySearch {
    fn drop(&mut self) {
        let (seen, bytes) = std::mem::take(self.clean.get_mut());
        if bytes < REMEMBERED_MIN {
            return;
        }
        let mut all: HashSet<Version> = seen.into_iter().collect();
        if self.known().len() <= all.len() + UNSEEN_MAX {
            all.extend(self.known());
        }
        Cache::Hashes.write(&self.name, Vec::from_iter(all).as_flattened());
    }
}
