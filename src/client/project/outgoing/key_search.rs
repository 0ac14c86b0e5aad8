//! Reads files to find credentials, and remembers the files that have none.

use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::OnceLock;

use parking_lot::Mutex;

use super::credentials;
use crate::client::project::cache::{Cache, Version, version};
use crate::clock;
use crate::content::hash;
use crate::fs::kinds::is_binary_data;
use crate::fs::stamp::Stamp;

/// A search that has read less is not worth a file. Each file counts as a block at least.
const REMEMBERED_MIN: u64 = 256 * 1024;
const BLOCK: u64 = 4_096;

/// So many versions stay although a search has not met them. Other searches share the file.
const UNSEEN_MAX: usize = 100_000;

/// The search in one project or data set. All methods block, and so does dropping it.
pub(in crate::client) struct KeySearch {
    /// Its entry in the cache.
    name: String,
    known: OnceLock<HashSet<Version>>,
    /// The clean versions that this search has met, and the bytes that it has read of them.
    clean: Mutex<(Vec<Version>, u64)>,
}

impl KeySearch {
    pub(in crate::client) fn of(root: &Path) -> Self {
        // Another release may know other signs.
        let subject = [root.as_os_str().as_bytes(), env!("CARGO_PKG_VERSION").as_bytes()].concat();
        let name = format!("keys-{}", hash(&subject));
        Self { name, known: OnceLock::new(), clean: Mutex::default() }
    }

    /// The same as [`Self::finds_in`], for a path that may be a link, or no file.
    pub(in crate::client) fn finds_at(&self, path: &Path) -> bool {
        path.metadata().is_ok_and(|it| it.is_file() && self.finds_in(path, &Stamp::from(&it)))
    }

    /// Whether a file with this stamp probably has a key, a token or a password.
    pub(in crate::client) fn finds_in(&self, file: &Path, stamp: &Stamp) -> bool {
        let path = file.as_os_str().as_bytes();
        let version = version(path, stamp);
        let mut read = 0;
        if !self.known().contains(&version) {
            if is_binary_data(path) {
                return false;
            }
            let is_settled = stamp.is_settled(clock::wall());
            let has_key = credentials::are_in(file);
            if has_key || !is_settled {
                return has_key;
            }
            read = stamp.size.max(BLOCK);
        }

        let (versions, bytes) = &mut *self.clean.lock();
        versions.push(version);
        *bytes = bytes.saturating_add(read);
        false
    }

    fn known(&self) -> &HashSet<Version> {
        self.known.get_or_init(|| {
            let bytes = Cache::Hashes.read(&self.name).unwrap_or_default();
            bytes.as_chunks().0.iter().copied().collect()
        })
    }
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
