//! The manifests that have arrived last, decoded. The next one mostly has the same files, and to
//! look for each of them on the disk would take longer than to send a small change.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::model::files::{ENTRIES_MAX, FileHash, Manifest};

/// Most manifests. Together they have at most as many entries as one may have.
const MANIFESTS_MAX: usize = 4;

type Named = (FileHash, Arc<Manifest>);

/// Manifests whose contents are all stored, the latest first. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Recent(Arc<Mutex<VecDeque<Named>>>);

impl Recent {
    pub(super) fn add(&self, hash: FileHash, manifest: Arc<Manifest>) {
        let mut all = self.0.lock();
        all.push_front((hash, manifest));
        all.truncate(MANIFESTS_MAX);
        while all.iter().map(|(_, it)| it.entries.len()).sum::<usize>() > ENTRIES_MAX {
            all.pop_back();
        }
    }

    /// The latest one whose hash is accepted.
    pub(super) fn find(&self, accepts: impl Fn(FileHash) -> bool) -> Option<Arc<Manifest>> {
        self.0.lock().iter().find(|(hash, _)| accepts(*hash)).map(|(_, it)| Arc::clone(it))
    }

    /// To be called when a content is removed, or turns out to be missing.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}
