//! Says which results the index of a project may lack, because their jobs are older than the index.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::indexed_job::IndexedJob;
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
    /// When a submission has looked for the earlier jobs. The two lists are from that time.
    pub(super) searched: WallTime,
    pub(super) unindexed: Vec<Unindexed>,
    pub(super) missed: Vec<Missed>,
}

/// An ended job that the index lacks. Its nodes may have files that are no results.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Unindexed {
    pub(super) job: IndexedJob,
    /// The project of the job, if this project may be a copy of that one.
    pub(super) original: Option<PathBuf>,
}

/// The results of a job that were meant for the directory of which this project may be a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Missed {
    pub(super) job: String,
    pub(super) directory: PathBuf,
    /// An empty path is the whole project.
    pub(super) paths: BTreeSet<ByteBuf>,
    /// Whether the index of that directory has shown that this project lacks the results.
    pub(super) is_certain: bool,
}

/// The index that a project had at a submission. The record of the submission keeps this, so that
/// the deletion of that index is noticed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IndexMark {
    pub(super) root: OsString,
    /// The time of birth of that folder, which a rename keeps.
    pub(super) birth: Option<WallTime>,
    /// A time at which the index has existed.
    pub(super) at: WallTime,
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
    pub(super) fn new(now: WallTime) -> Self {
        Self { since: now, is_new: true, ..Self::default() }
    }
}

impl Missed {
    pub(super) fn surely(job: &str, directory: &Path, paths: BTreeSet<ByteBuf>) -> Self {
        Self { job: job.into(), directory: directory.into(), paths, is_certain: true }
    }

    pub(super) fn perhaps(job: &str, directory: &Path, paths: BTreeSet<ByteBuf>) -> Self {
        Self { is_certain: false, ..Self::surely(job, directory, paths) }
    }
}

impl Gap {
    /// Whether such results may be at a path, or below it.
    pub(crate) fn reaches(&self, path: &[u8]) -> bool {
        self.paths.iter().any(|out| overlap(path, out))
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

/// Whether one of two paths is the other, or is in the other.
pub(super) fn overlap(one: &[u8], other: &[u8]) -> bool {
    is_in_or_at(one, other) || is_in_or_at(other, one)
}
