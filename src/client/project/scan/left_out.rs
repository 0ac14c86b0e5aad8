//! What a scan leaves out, and how large that is.

use std::fs;
use std::path::PathBuf;

use crate::client::project::rules::{GIT, OWN};

/// Files and folders that are looked at to find out how large those that are left out are.
const MEASURED_MAX: usize = 20_000;

/// A file or folder that is not sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::client) struct LeftOut {
    /// Relative to the project; ends with `/` if it is a folder.
    pub(in crate::client) path: String,
    pub(in crate::client) at: PathBuf,
    /// Why, for the user; empty if nobody would miss it.
    pub(in crate::client) why: String,
}

impl LeftOut {
    pub(in crate::client) fn is_ignored_by_git(&self) -> bool {
        self.why == GIT
    }

    /// Whether a rule of git or of `.gpuvineignore` leaves it out.
    pub(in crate::client) fn is_by_rule(&self) -> bool {
        self.why == GIT || self.why == OWN
    }

    /// Its size in bytes. `room` is how many files may still be looked at for this.
    fn bytes(&self, room: &mut usize) -> u64 {
        let (mut bytes, mut rest) = (0, vec![self.at.clone()]);
        while let Some(at) = rest.pop() {
            let Some(less) = room.checked_sub(1) else { break };
            *room = less;
            let Ok(found) = fs::symlink_metadata(&at) else { continue };
            match found.is_dir() {
                true => rest
                    .extend(fs::read_dir(at).into_iter().flatten().flatten().map(|it| it.path())),
                false if found.is_file() => bytes += found.len(),
                false => {}
            }
        }
        bytes
    }

    /// The sizes of those that somebody may miss, the largest first, and whether that is all.
    pub(in crate::client) fn measure(all: &[Self]) -> (Vec<(u64, &Self)>, bool) {
        let mut room = MEASURED_MAX;
        let missed = all.iter().filter(|it| !it.why.is_empty());
        let mut sizes: Vec<_> = missed.map(|it| (it.bytes(&mut room), it)).collect();
        sizes.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.path.cmp(&b.1.path)));
        (sizes, room > 0)
    }
}
