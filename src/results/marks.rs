//! Marks the folder of a project when its first results arrive. The marks are extended attributes,
//! so they stay with the files if the user's state is deleted, and show that an index is missing.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Once;

use rustix::fs::{XattrFlags, fsetxattr, getxattr, setxattr};
use serde::{Deserialize, Serialize};

use super::index::ResultIndex;
use crate::model::cbor;
use crate::model::time::WallTime;
use crate::{best_effort, clock};

/// The mark of the first job that was submitted in the project. Daemons forget the oldest jobs
/// first, so a daemon that knows this job also knows the later ones.
const FIRST_JOB: &str = "user.gpuvine.first-job";

/// The mark of the first pulled job that the index has lacked, such as one of another project.
const FIRST_PULL: &str = "user.gpuvine.first-pull";

/// Results have arrived in a folder.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    /// Identifies the index that lists the results: see [`ResultIndex::since`].
    index_since: WallTime,
    /// When the download has begun.
    pub(super) from: WallTime,
    /// Set for [`FIRST_JOB`].
    pub(super) job: Option<String>,
}

/// Leaves the mark of one download.
#[derive(Debug)]
pub(crate) struct Marker {
    began: WallTime,
    once: Once,
}

impl Marker {
    pub(crate) fn new() -> Self {
        Self { began: clock::file_time(), once: Once::new() }
    }

    /// Notes that `index` lists a result in the folder `root`. `job` is `None` if the result's job
    /// may belong to another project. Blocks.
    pub(crate) fn mark(&self, root: &OwnedFd, index: &ResultIndex, job: Option<&str>) {
        if index.is_of_shared_paths() {
            return;
        }
        self.once.call_once(|| {
            let name = if job.is_some() { FIRST_JOB } else { FIRST_PULL };
            let job = job.map(str::to_owned);
            let mark = Mark { index_since: index.since(), from: self.began, job };
            // This fails if the folder has that mark, or if its file system has no such attributes.
            let _ = fsetxattr(root, name, &cbor::encode(&mark), XattrFlags::CREATE);
        });
    }
}

impl Mark {
    fn read(root: &Path, name: &str) -> Option<Self> {
        let mut bytes = [0; 256];
        let length = getxattr(root, name, &mut bytes).ok()?;
        cbor::decode(bytes.get(..length)?).ok()
    }

    fn is_of(&self, index: &ResultIndex) -> bool {
        index.path().exists() && index.since() == self.index_since
    }
}

/// The marks of a project that another index than this one has left. Blocks.
pub(super) fn marks_of_lost_indexes(root: &Path, index: &ResultIndex) -> Vec<Mark> {
    let marks = [FIRST_JOB, FIRST_PULL].into_iter().filter_map(|name| Mark::read(root, name));
    marks.filter(|mark| !mark.is_of(index)).collect()
}

/// Notes in a copy of a project that its own index has got the lists of these originals. Blocks.
pub(super) fn take_over_marks(root: &Path, own: &ResultIndex, originals: &[ResultIndex]) {
    for name in [FIRST_JOB, FIRST_PULL] {
        if let Some(mark) = Mark::read(root, name)
            && originals.iter().any(|original| mark.is_of(original))
        {
            let bytes = cbor::encode(&Mark { index_since: own.since(), ..mark });
            let changed = setxattr(root, name, &bytes, XattrFlags::REPLACE);
            best_effort::log("mark", root, changed.map_err(Into::into));
        }
    }
}
