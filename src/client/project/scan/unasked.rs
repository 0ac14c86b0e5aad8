//! The files that jobs without `--out` have brought. They become a part of the project only when
//! their user changes them, pulls them or adds them to git.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::{Scan, What};
use crate::client::project::outgoing::{KeySearch, Sign, files_with_keys, has_name_of_key};
use crate::client::project::rules::Tracked;
use crate::content::map_parallel;
use crate::fs::kinds::is_binary_data;
use crate::fs::stamp::Stamp;
use crate::results::indexes::index_of;

/// A larger file is searched for keys only if git does not track it.
const READ_UNASKED_MAX: u64 = 1024 * 1024;

#[derive(Clone, Debug, Default)]
pub(in crate::client) struct Unasked {
    /// With their sizes.
    pub(in crate::client) files: BTreeMap<Vec<u8>, u64>,
    /// The folders that were created for them.
    folders: BTreeSet<Vec<u8>>,
}

impl Scan {
    /// Finds such files in the project with this root, except for those that `is_wanted`.
    pub(in crate::client) fn unasked(
        &self,
        root: &Path,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Unasked {
        let mut unasked = Unasked::default();
        let tracked = Tracked::of(root);
        for (path, common) in index_of(root).unasked() {
            if let Some(folder) = path.strip_suffix(b"/") {
                if !is_wanted(folder) {
                    unasked.folders.insert(folder.to_vec());
                }
            } else if let Some(stamp) = self.stamp_of(root, &path)
                && common.is_at(&root.join(OsStr::from_bytes(&path)), stamp)
                && !is_wanted(&path)
                && !tracked.has(&root.join(OsStr::from_bytes(&path)))
            {
                unasked.files.insert(path.into_vec(), stamp.size);
            }
        }
        unasked
    }

    /// Whether one of the files that are meant is sent, and is not tracked by git.
    pub(in crate::client) fn has_untracked(
        &self,
        root: &Path,
        is_meant: impl Fn(&[u8]) -> bool,
    ) -> bool {
        let tracked = Tracked::of(root);
        self.files().any(|path| is_meant(path) && !tracked.has(&root.join(OsStr::from_bytes(path))))
    }

    /// The files that are sent although git does not track them and they may have keys. Blocks.
    pub(in crate::client) fn untracked_keys(&self, root: &Path) -> Vec<String> {
        let keys = KeySearch::in_texts_of(root);
        let tracked = Tracked::of(root);
        // git is asked only if that saves much reading, or about the suspects.
        let is_read = |(path, stamp): &(&[u8], &Stamp)| {
            !self.ignored.contains(*path)
                && (stamp.size <= READ_UNASKED_MAX
                    || is_binary_data(path)
                    || !tracked.has(&root.join(OsStr::from_bytes(path))))
        };
        let files: Vec<_> = self.stamps().filter(is_read).collect();
        let at = |path: &[u8]| root.join(OsStr::from_bytes(path));
        let Ok(signs) = map_parallel(&files, |(), _, (path, stamp)| {
            let by_name = has_name_of_key(path).then_some(Sign::Strong);
            let sign = by_name.or_else(|| keys.sign_in(&at(path), stamp));
            Ok::<_, Infallible>(sign.map(|sign| (*path, sign)))
        });

        let suspects = files_with_keys(&Vec::from_iter(signs.into_iter().flatten()));
        let untracked =
            BTreeSet::from_iter(suspects).into_iter().filter(|path| !tracked.has(&at(path)));
        untracked.map(|path| String::from_utf8_lossy(path).into_owned()).collect()
    }

    /// The stamp of a file or a link that is sent.
    fn stamp_of(&self, root: &Path, path: &[u8]) -> Option<Stamp> {
        match self.find(path)?.what {
            What::File { stamp, .. } => Some(stamp),
            What::Link(_) => {
                Some(Stamp::from(&root.join(OsStr::from_bytes(path)).symlink_metadata().ok()?))
            }
            What::Folder => None,
        }
    }

    /// Removes the files, and those of the folders that have nothing else.
    pub(in crate::client) fn exclude(&mut self, Unasked { files, folders }: &Unasked) {
        self.found.retain(|found| !files.contains_key(&found.path));
        // A folder comes after what is in it.
        for folder in folders.iter().rev() {
            let start = [folder.as_slice(), b"/"].concat();
            let first = self.found.partition_point(|found| found.path < start);
            let is_empty =
                self.found.get(first).is_none_or(|found| !found.path.starts_with(&start));
            if is_empty
                && let Ok(position) = self.found.binary_search_by(|found| found.path.cmp(folder))
                && self.found[position].what == What::Folder
            {
                self.found.remove(position);
            }
        }
    }
}
