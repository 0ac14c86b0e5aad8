//! Names the ignored files that may be results of earlier jobs, although the index lacks them. They
//! may also be private, so they are not sent.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::{Earlier, LeftOut, RESULTS_MAX, Scan, list_project};
use crate::api::messages;
use crate::model::files::ancestors;
use crate::model::text::printable;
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
        let index = index_of(root);
        let gap = index.coverage().gap?;

        // If not all ignored files can be listed, any ignored path may have results.
        let all = list_project(root, data, Some(earlier)).ok();
        let all = all.filter(|all| all.results_seen <= RESULTS_MAX);
        let doubtful: Option<BTreeSet<&[u8]>> = all.as_ref().map(|all| {
            let unlisted = all.stamps().filter(|(path, stamp)| {
                !self.has(path) && gap.may_have(path, stamp) && index.result_at(path).is_none()
            });
            unlisted.flat_map(|(path, _)| ancestors(path)).collect()
        });
        let is_doubtful = |entry: &&LeftOut| {
            let path = entry.at.strip_prefix(root).unwrap_or(&entry.at).as_os_str().as_bytes();
            entry.is_ignored_by_git()
                && match &doubtful {
                    Some(paths) => paths.contains(path),
                    None => gap.reaches(path) && earlier.wants(path, entry.path.ends_with('/')),
                }
        };

        let named = self.left_out.iter().filter(is_doubtful);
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
}
