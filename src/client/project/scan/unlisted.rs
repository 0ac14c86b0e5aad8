//! Names the ignored files that may be results of earlier jobs, although the index lacks them. They
//! may also be private, so they are not sent.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::{Earlier, Found, RESULTS_MAX, Scan, What, list_project};
use crate::api::messages;
use crate::fs::lexical::path_in;
use crate::fs::stamp::Stamp;
use crate::model::files::ancestors;
use crate::model::text::printable;
use crate::results::coverage::Gap;
use crate::results::indexes::index_of;

impl Scan {
    /// The warning for a job with these files, if gpuvine has chosen its results.
    pub(in crate::client) fn unlisted_results(
        &self,
        root: &Path,
        data: &[&Path],
        earlier: &Earlier,
    ) -> Option<String> {
        if !earlier.is_inferred || earlier.bytes_max.is_none() {
            return None;
        }
        let gap = index_of(root).coverage().gap?;

        // If not all ignored files can be listed, any ignored path may have results.
        let all = list_project(root, data, Some(earlier)).ok();
        let all = all.filter(|all| all.results_seen <= RESULTS_MAX);
        let doubtful = all.as_ref().map(|all| self.doubtful_paths(all, root, &gap));
        let ignored = self.left_out.iter().filter(|entry| entry.is_ignored_by_git());
        let named = ignored.filter(|entry| {
            let path = path_in(root, &entry.at);
            match &doubtful {
                Some(paths) => paths.contains(path),
                None => gap.reaches(path) && earlier.wants(path, entry.path.ends_with('/')),
            }
        });

        let names: BTreeSet<_> = named.map(|entry| printable(&entry.path)).collect();
        (!names.is_empty()).then(|| {
            format!(
                "the job starts without the ignored files in {}, which earlier jobs may have \
                 written: this machine has no list of their results; to send the files, name them \
                 with --out",
                messages::list(names)
            )
        })
    }

    /// The files and links of `all` that are not sent and may be results, and their folders.
    fn doubtful_paths<'a>(&self, all: &'a Self, root: &Path, gap: &Gap) -> BTreeSet<&'a [u8]> {
        let index = index_of(root);
        let unlisted = all.found.iter().filter(|found| {
            !self.has(&found.path)
                && stamp_of(root, found).is_some_and(|stamp| gap.may_have(&found.path, &stamp))
                && index.result_at(&found.path).is_none()
        });
        unlisted.flat_map(|found| ancestors(&found.path)).collect()
    }
}

/// `None` for a folder.
fn stamp_of(root: &Path, found: &Found) -> Option<Stamp> {
    match found.what {
        What::File { stamp, .. } => Some(stamp),
        What::Link(_) => {
            Some(Stamp::from(&root.join(OsStr::from_bytes(&found.path)).symlink_metadata().ok()?))
        }
        What::Folder => None,
    }
}
