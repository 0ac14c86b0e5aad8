//! Marks the folder of a project when its first results arrive. The marks stay with the files if
//! the user's state is deleted or the project is copied, and show that an index is missing.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Once;

use rustix::fs::{AtFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, unlinkat};
use serde::{Deserialize, Serialize};

use super::index::ResultIndex;
use crate::fs::below::{create_file_in, open_below, open_file_below};
use crate::model::cbor;
use crate::model::time::WallTime;
use crate::{best_effort, clock};

/// The mark of the first job that was submitted in the project. Daemons forget the oldest jobs
/// first, so a daemon that knows this job also knows the later ones.
const FIRST_JOB: &str = "first-job";

/// The mark of the first pulled job that the index has lacked, such as one of another project.
const FIRST_PULL: &str = "first-pull";

/// A link or a file with this name gets no mark, because the copies of a project share its target.
const GIT: &[u8] = b".git";

/// No mark is longer.
const BYTES_MAX: usize = 256;

/// Where the mark with a name is kept. Each mark is written to both places.
#[derive(Clone, Copy)]
enum Place {
    /// An extended attribute of the folder. `cp -r` and some file systems drop it.
    Attribute(&'static str),
    /// A file in `.git`, where git does not list it. Not every project has that folder.
    GitFile(&'static str),
}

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
            for place in Place::both(name) {
                // This fails if the project has that mark, or lacks that place.
                let _ = place.create(root, &mark);
            }
        });
    }
}

impl Mark {
    fn is_of(&self, index: &ResultIndex) -> bool {
        index.path().exists() && index.since() == self.index_since
    }
}

impl Place {
    fn both(name: &'static str) -> [Self; 2] {
        [Self::Attribute(name), Self::GitFile(name)]
    }

    fn name(self) -> String {
        match self {
            Self::Attribute(name) => format!("user.gpuvine.{name}"),
            Self::GitFile(name) => format!("gpuvine-{name}"),
        }
    }

    fn read(self, root: &OwnedFd) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; BYTES_MAX];
        let length = match self {
            Self::Attribute(_) => fgetxattr(root, self.name(), &mut bytes[..])?,
            Self::GitFile(_) => {
                let (mut file, _) =
                    open_file_below(&open_below(root, GIT)?, self.name().as_bytes(), None)?;
                file.read(&mut bytes)?
            }
        };
        bytes.truncate(length);
        Ok(bytes)
    }

    fn create(self, root: &OwnedFd, mark: &Mark) -> io::Result<()> {
        let bytes = cbor::encode(mark);
        match self {
            Self::Attribute(_) => Ok(fsetxattr(root, self.name(), &bytes, XattrFlags::CREATE)?),
            Self::GitFile(_) => {
                create_file_in(&open_below(root, GIT)?, self.name(), None)?.write_all(&bytes)
            }
        }
    }

    /// The file may be a hard link to the mark of the original, so it is not overwritten.
    fn replace(self, root: &OwnedFd, mark: &Mark) -> io::Result<()> {
        match self {
            Self::Attribute(_) => fremovexattr(root, self.name())?,
            Self::GitFile(_) => unlinkat(open_below(root, GIT)?, self.name(), AtFlags::empty())?,
        }
        self.create(root, mark)
    }
}

fn marks_in(root: &OwnedFd) -> impl Iterator<Item = (Place, Mark)> {
    let places = [FIRST_JOB, FIRST_PULL].into_iter().flat_map(Place::both);
    places.filter_map(|place| Some((place, cbor::decode(&place.read(root).ok()?).ok()?)))
}

/// The marks of a project that another index than this one has left. Blocks.
pub(super) fn marks_of_lost_indexes(root: &Path, index: &ResultIndex) -> Vec<Mark> {
    let Ok(folder) = File::open(root).map(OwnedFd::from) else { return Vec::new() };
    marks_in(&folder).map(|(_, mark)| mark).filter(|mark| !mark.is_of(index)).collect()
}

/// Notes in a copy of a project that its own index has got the lists of these originals. Blocks.
pub(super) fn take_over_marks(root: &Path, own: &ResultIndex, originals: &[ResultIndex]) {
    let Ok(folder) = File::open(root).map(OwnedFd::from) else { return };
    for (place, mark) in marks_in(&folder) {
        if originals.iter().any(|original| mark.is_of(original)) {
            let own = Mark { index_since: own.since(), ..mark };
            best_effort::log("mark", root, place.replace(&folder, &own));
        }
    }
}
