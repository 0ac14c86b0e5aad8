//! Recognizes the results of a running task when its user's machine offers them as edits.
//!
//! A result arrives there with its modification time. If the user later saves the same content,
//! that file has another time, and is an edit.

use std::collections::HashSet;
use std::fs;
use std::io::Write as _;
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};

use super::version_of;
use crate::content::hash;
use crate::fs::stamp::SECOND;
use crate::model::cbor;
use crate::model::files::{ENTRIES_MAX, Entry, Kind, Manifest};

/// The fingerprints of the results, in the folder of the task.
const RETURNED: &str = "returned";

/// A full list begins again with the present results.
const FINGERPRINTS_MAX: usize = 2 * ENTRIES_MAX;

/// Two requests at once would lose each other's fingerprints.
static NOTING: Mutex<()> = Mutex::new(());

type Fingerprint = [u8; 8];

pub(super) struct Returned(HashSet<Fingerprint>);

impl Returned {
    /// Reads the list of the task with this folder. Blocks.
    pub(super) fn load(folder: &Path) -> Self {
        let bytes = fs::read(folder.join(RETURNED)).unwrap_or_default();
        Self(bytes.as_chunks().0.iter().copied().collect())
    }

    pub(super) fn has(&self, entry: &Entry) -> bool {
        self.0.contains(&fingerprint(entry))
    }
}

fn fingerprint(Entry { path, kind, modified }: &Entry) -> Fingerprint {
    // Some file systems keep only even seconds.
    let time = modified.filter(|_| *kind != Kind::Folder).map(|time| time / (2 * SECOND));
    let whole = hash(&cbor::encode(&(path, version_of(kind).content(), time)));
    std::array::from_fn(|at| whole.0[at])
}

/// Remembers results before the task with this folder sends them. Blocks.
pub(crate) fn note_returned(folder: &Path, results: &Manifest) {
    let mut new: Vec<Fingerprint> = results.entries.iter().map(fingerprint).collect();
    let _alone = NOTING.lock();
    let Returned(known) = Returned::load(folder);
    let is_full = known.len() > FINGERPRINTS_MAX;
    new.retain(|it| is_full || !known.contains(it));
    let position = if is_full { OFlags::TRUNC } else { OFlags::APPEND };
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC | position;
    // Results can be fetched from a full disk, too.
    if let Ok(file) = rustix::fs::open(folder.join(RETURNED), flags, Mode::RUSR | Mode::WUSR) {
        let _ = fs::File::from(file).write_all(new.as_flattened());
    }
}
