//! The lists that follow the manifest of a task's results. Earlier versions read only the first
//! ones, and send only those.

use std::collections::BTreeSet;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::model::cbor;
use crate::model::files::{MANIFEST_MAX, Manifest};
use crate::runtime::Replaced;

#[derive(Clone, Debug, Default)]
pub(crate) struct Appendix {
    /// What the job was given in the place of its results.
    pub(crate) replaced: Replaced,
    /// The paths that successful commands have deleted.
    pub(crate) confirmed_deletions: BTreeSet<ByteBuf>,
    /// Set for a task of a job on several nodes, or with files from other jobs.
    pub(crate) rank: Option<RankReport>,
    /// Set by a home: the entries that are edits of the job's user (`overlay.rs`).
    pub(crate) edits: Option<Manifest>,
}

/// Times are nanoseconds since 1970, by the clock that gives the task's files their times.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RankReport {
    /// The files that the task has started with, in the paths that were asked for.
    pub(crate) given: Manifest,
    pub(crate) started: i64,
    pub(crate) ended: Option<i64>,
    pub(crate) now: i64,
    pub(crate) has_succeeded: bool,
}

impl Appendix {
    /// `bytes` begin with the manifest.
    pub(super) fn read(mut bytes: &[u8]) -> Self {
        let _manifest = cbor::next::<IgnoredAny>(&mut bytes);
        Self {
            replaced: cbor::next(&mut bytes).unwrap_or_default(),
            confirmed_deletions: cbor::next(&mut bytes).unwrap_or_default(),
            rank: cbor::next(&mut bytes).unwrap_or_default(),
            edits: cbor::next(&mut bytes).unwrap_or_default(),
        }
    }

    /// Adds as many lists as the receiver accepts. Returns whether those were all.
    pub(super) fn append_to(&self, manifest: &mut Vec<u8>) -> bool {
        let mut lists = vec![cbor::encode(&self.replaced), cbor::encode(&self.confirmed_deletions)];
        if self.rank.is_some() || self.edits.is_some() {
            lists.extend([cbor::encode(&self.rank), cbor::encode(&self.edits)]);
        }

        for list in lists {
            if (manifest.len() + list.len()) as u64 > MANIFEST_MAX {
                return false;
            }
            manifest.extend(list);
        }
        true
    }
}
