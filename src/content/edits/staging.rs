//! The contents of edits, until all have arrived. The task cannot see them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use crate::best_effort;
use crate::content::copy::copied_as;
use crate::content::hash;
use crate::content::incoming::Target;
use crate::model::files::{Entry, Manifest, ancestors};
use crate::runtime::WorkFolder;

/// How the names of such folders begin, in the folder of a task.
const STAGING: &str = "edits-";

/// All methods block, and so does dropping it.
pub(super) struct Staging {
    folder: PathBuf,
    /// The entries to ask for, in the order of their manifest.
    wanted: Vec<u32>,
    /// The paths of the files that are over the limit.
    pub(super) too_large: BTreeSet<ByteBuf>,
}

impl Staging {
    /// Takes as many of the `wanted` entries as fit into so many bytes.
    pub(super) fn new(
        task: &WorkFolder,
        offered: &Manifest,
        wanted: &[u32],
        bytes_max: u64,
    ) -> io::Result<Self> {
        let is_given =
            |path: &[u8]| task.changes.copies.as_ref().is_some_and(|copies| copies.has(path));
        let (wanted, rest) = choose(offered, wanted, is_given, bytes_max);
        let path = |index: u32| Some(offered.entries.get(index as usize)?.path.clone());
        let too_large = rest.into_iter().filter_map(path).collect();
        let own = format!("{STAGING}{}-", std::process::id());
        for entry in fs::read_dir(&task.path)?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            // A daemon was killed during a transfer.
            if name.starts_with(STAGING) && !name.starts_with(&own) {
                best_effort::remove_dir_all(entry.path());
            }
        }
        let folder = task.path.join(format!("{own}{:x}", rand::random::<u64>()));
        DirBuilder::new().mode(0o700).create(&folder)?;
        Ok(Self { folder, wanted, too_large })
    }

    /// Where the new version of a path waits.
    pub(super) fn file(&self, path: &[u8]) -> PathBuf {
        self.folder.join(hash(path).to_string())
    }
}

/// Divides entries into those that fit and the rest. Small files come first, so that a large one
/// does not hold up the code. The new files in one folder of the project count together: otherwise
/// each round would send another part of a data set.
fn choose(
    offered: &Manifest,
    wanted: &[u32],
    is_given: impl Fn(&[u8]) -> bool,
    bytes_max: u64,
) -> (Vec<u32>, Vec<u32>) {
    let mut groups: BTreeMap<&[u8], (u64, Vec<u32>)> = BTreeMap::new();
    for index in wanted {
        let Some(Entry { path, kind, .. }) = offered.entries.get(*index as usize) else { continue };
        let (path, size) = (path.as_slice(), kind.content().map_or(0, |(_, size)| size));
        let folder = ancestors(path).last().filter(|_| !is_given(path) && size <= bytes_max);
        let (bytes, entries) = groups.entry(folder.unwrap_or(path)).or_default();
        *bytes += size;
        entries.push(*index);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_unstable();
    let (mut fitting, mut rest, mut sum) = (Vec::new(), Vec::new(), 0);
    for (bytes, entries) in groups {
        sum += bytes;
        match sum <= bytes_max {
            true => fitting.extend(entries),
            false => rest.extend(entries),
        }
    }
    fitting.sort_unstable();
    (fitting, rest)
}

impl Drop for Staging {
    fn drop(&mut self) {
        // What cannot be removed goes with the folder of the task.
        best_effort::remove_dir_all(&self.folder);
    }
}

impl Target for Arc<Staging> {
    type New = PathBuf;

    fn missing(&mut self, _: &Manifest) -> io::Result<Vec<u32>> {
        Ok(self.wanted.clone())
    }

    fn create(&mut self, entry: &Entry) -> io::Result<(File, PathBuf)> {
        let (_, mode) = copied_as(&entry.kind).ok_or(io::ErrorKind::InvalidInput)?;
        let path = self.file(&entry.path).with_extension("new");
        Ok((File::options().write(true).create_new(true).mode(mode).open(&path)?, path))
    }

    fn keep(&mut self, entry: &Entry, _: File, new: PathBuf) -> io::Result<()> {
        fs::rename(new, self.file(&entry.path))
    }

    /// A file that changes all the time must not hold up the others.
    fn skips_changed(&self) -> bool {
        true
    }

    /// Incomplete files are removed with their folder.
    fn discard(&mut self, _: PathBuf) {}

    fn suspend(&mut self, _: &Entry, _: PathBuf) {}

    fn begun(&mut self, _: &Entry) -> Option<(File, PathBuf)> {
        None
    }
}
