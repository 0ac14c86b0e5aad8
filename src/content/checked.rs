//! Remembers which folders with data were compared with their hashes, and when.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::fs::stamp::FileTime;
use crate::model::time::Instant;

/// The folder of the store with a list of hashes for each folder with data, and the indexes of
/// its packs. The store's own manifest may be removed long before the data.
pub(super) const LISTS: &str = "data";

/// The folders that this daemon has found intact. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Checked(pub(super) Arc<Mutex<HashMap<PathBuf, Check>>>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Check {
    /// Files that were not changed since then are intact.
    pub(super) at: FileTime,
    pub(super) look_again: Instant,
    pub(super) read_again: Instant,
}
