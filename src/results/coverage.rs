//! Says which results the index of a project may lack, because their jobs are older than the index.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::clock;
use crate::fs::stamp::Stamp;
use crate::model::files::is_in_or_at;
use crate::model::time::WallTime;

/// Some file systems round times down to whole seconds.
const ROUNDING_MS: u64 = 1_000;

/// An index of gpuvine 0.4 has the default, and so covers all jobs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Coverage {
    /// The index lists the results of the jobs that were submitted since this time.
    pub(super) since: WallTime,
    /// Whether no submission has looked for the results of the earlier jobs yet.
    pub(super) is_new: bool,
    pub(crate) gap: Option<Gap>,
}

/// Where and when results may have arrived that neither the index nor a node can list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Gap {
    /// The `--out` paths of their jobs. An empty path is the whole project.
    pub(super) paths: BTreeSet<ByteBuf>,
    pub(super) from: WallTime,
    pub(super) until: WallTime,
}

impl Coverage {
    pub(super) const fn new(now: WallTime) -> Self {
        Self { since: now, is_new: true, gap: None }
    }
}

impl Gap {
    /// Whether such results may be at a path, or below it.
    pub(crate) fn reaches(&self, path: &[u8]) -> bool {
        self.paths.iter().any(|out| is_in_or_at(path, out) || is_in_or_at(out, path))
    }

    /// Whether a file may be such a result. Times prove nothing, so the answer may cause a warning,
    /// but never an upload.
    pub(crate) fn may_have(&self, path: &[u8], stamp: &Stamp) -> bool {
        let changed = clock::of_file(stamp.changed_at());
        // A new link or mode changes only the first of these two times.
        let written = changed.min(clock::of_file(stamp.modified_at()));
        self.reaches(path) && self.from.0 <= changed.0 + ROUNDING_MS && written <= self.until
    }
}
