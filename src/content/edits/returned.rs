//! Recognizes the results of a running task when its user's machine offers them as edits.
//!
//! A result arrives there with its modification time. If the user later saves the same content,
//! that file has another time, and is an edit.
//!
//! The node of the task keeps the list. The client reads that list, so that the results reach
//! neither the job's other nodes nor its next attempt.

use std::collections::HashSet;
use std::io::Write as _;
use std::path::Path;

use parking_lot::Mutex;

use super::version_of;
use crate::best_effort;
use crate::content::hash;
use crate::fs::stamp::SECOND;
use crate::model::cbor;
use crate::model::files::{ENTRIES_MAX, Entry, Kind, Manifest};
use crate::runtime::{ChangeRecord, WorkFolder};

/// A full list begins again with the present results.
const FINGERPRINTS_MAX: usize = 2 * ENTRIES_MAX;

/// Two requests at once would lose each other's fingerprints.
static NOTING: Mutex<()> = Mutex::new(());

type Fingerprint = [u8; 8];

/// The fingerprints of results.
#[derive(Default)]
pub(crate) struct Returned(HashSet<Fingerprint>);

impl Returned {
    /// The results that a task has sent, and those that it has got from earlier attempts. Blocks.
    pub(crate) fn of(task: &WorkFolder) -> Self {
        let mut returned = Self::load(&task.path);
        task.changes.copies.iter().for_each(|copies| returned.add(&copies.edits.carried));
        returned
    }

    /// The results that a home has for the next attempt of a job.
    pub(crate) fn among(results: &Manifest) -> Self {
        Self(fingerprints(results).into_iter().collect())
    }

    fn load(folder: &Path) -> Self {
        let mut returned = Self::default();
        let bytes_max = 2 * FINGERPRINTS_MAX * size_of::<Fingerprint>();
        returned.add(&ChangeRecord::Returned.read(folder, bytes_max as u64));
        returned
    }

    /// Adds encoded fingerprints, up to a limit that no single task reaches.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        let room = (2 * FINGERPRINTS_MAX).saturating_sub(self.0.len());
        let fingerprints: &[Fingerprint] = bytes.as_chunks().0;
        self.0.extend(fingerprints.iter().take(room));
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.iter().flatten().copied().collect()
    }

    pub(crate) fn has(&self, entry: &Entry) -> bool {
        !self.0.is_empty() && self.0.contains(&fingerprint(entry))
    }
}

pub(super) fn fingerprints(results: &Manifest) -> Vec<Fingerprint> {
    results.entries.iter().map(fingerprint).collect()
}

fn fingerprint(Entry { path, kind, modified }: &Entry) -> Fingerprint {
    // Some file systems keep only even seconds.
    let time = modified.filter(|_| *kind != Kind::Folder).map(|time| time / (2 * SECOND));
    let whole = hash(&cbor::encode(&(path, version_of(kind).content(), time)));
    std::array::from_fn(|at| whole.0[at])
}

/// Remembers results before the task with this folder sends them. Blocks.
pub(crate) fn note_returned(folder: &Path, results: &Manifest) {
    let mut new = fingerprints(results);
    let _alone = NOTING.lock();
    let Returned(known) = Returned::load(folder);
    let is_full = known.len() > FINGERPRINTS_MAX;
    new.retain(|it| is_full || !known.contains(it));

    let written = ChangeRecord::Returned.open_append(folder).and_then(|mut file| {
        if is_full {
            file.set_len(0)?;
        }
        file.write_all(new.as_flattened())
    });
    // Results can be fetched from a full disk, too.
    best_effort::log("record the results of", folder, written);
}
