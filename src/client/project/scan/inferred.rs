//! Keeps hidden files and likely credentials out of the folders that no option has named.

use std::fs::FileType;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::{Folder, RESULTS_MAX, Search};
use crate::client::project::outgoing::Secrecy;
use crate::client::project::rules::Decision;
use crate::fs::kinds::is_built;

impl Search<'_> {
    /// Leaves out likely secrets in a folder that gpuvine has chosen. `decision` is what the rules
    /// say. `None` for one of too many results.
    pub(super) fn decide_inferred(
        &mut self,
        folder: &Folder,
        path: &[u8],
        at: &Path,
        kind: FileType,
        decision: Decision,
    ) -> Option<Decision> {
        if matches!(decision, Decision::LeaveOut(_)) {
            return Some(decision);
        }
        // The build of a package has to write these, and cannot replace a file of data.
        let is_package = self.follows_git && !self.is_project;
        if is_package && is_built(path) && (folder.path.is_empty() || path.ends_with(b".egg-info"))
        {
            return Some(Decision::LeaveOut(""));
        }

        let mut secrecy = Secrecy::of_name(at.as_os_str().as_bytes(), kind.is_dir());
        if kind.is_symlink()
            && let Ok(target) = at.canonicalize()
        {
            secrecy = secrecy
                .or_else(|| Secrecy::of_name(target.as_os_str().as_bytes(), target.is_dir()));
        }
        // Other files are read together, when their stamps are known.
        if kind.is_symlink() && self.keys.as_ref().is_some_and(|keys| keys.finds_at(at)) {
            secrecy = secrecy.or(Some(Secrecy::Credentials));
        }

        match secrecy {
            // No result replaces such a file, so it needs no protection either.
            Some(Secrecy::Hidden) if self.is_project => Some(Decision::LeaveOut("")),
            Some(secrecy) => Some(Decision::LeaveOut(secrecy.reason())),
            None if self.is_project => {
                self.scan.results_seen += 1;
                self.scan.ignored.insert(path.to_vec());
                (self.scan.results_seen <= RESULTS_MAX).then_some(decision)
            }
            None => Some(decision),
        }
    }
}
