//! Lists the files of a project whose edits a running job gets.

mod ignored_before;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_bytes::{ByteBuf, Bytes};

use self::ignored_before::IgnoredBefore;
use super::hashes::{Hashes, UNASKED_READ_MAX};
use super::is_summary;
use super::scan::{Earlier, Scan, What, scan};
use crate::client::Error;
use crate::content::PrivateFolders;
use crate::content::edits::version_of;
use crate::content::ranks::is_of_other_rank;
use crate::model::edits::{PAGE, ProjectState, Skipped, Version};
use crate::model::files::{Entry, Kind, Manifest, ancestors, is_in_or_at, split};
use crate::model::outside::name_in_place;

/// A project whose edits go to a job.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) root: PathBuf,
    /// Whether the job may have been submitted from another directory.
    pub(crate) is_chosen: bool,
    /// Most bytes that are sent at once.
    pub(crate) bytes_max: u64,
    /// The paths in the project that are sent although a rule has ignored them before.
    pub(crate) included: Vec<PathBuf>,
}

/// What one scan leaves for the next.
pub(in crate::client) struct Memory {
    hashes: Hashes,
    ignored: IgnoredBefore,
}

impl Memory {
    pub(in crate::client) fn of(root: &Path, job: String, is_from_here: bool) -> Self {
        Self { hashes: Hashes::of(root), ignored: IgnoredBefore::of(root, job, is_from_here) }
    }

    /// Removes from a scan the files that would take long to read, only to be refused then.
    fn hold_back_large(&self, source: &Source, scan: &mut Scan) -> Vec<(Vec<u8>, Skipped)> {
        let bytes_max = source.bytes_max.max(UNASKED_READ_MAX);
        let large = scan.found.extract_if(.., |found| {
            found.stamp().is_some_and(|stamp| stamp.size > bytes_max) && !self.hashes.knows(found)
        });
        large
            .filter_map(|found| Some((found.path.clone(), Skipped::TooLarge(found.stamp()?.size))))
            .collect()
    }
}

/// What this process has offered to a job. Only later edits are offered again, so a copy of the
/// project that nobody edits does not undo the edits from another copy.
#[derive(Clone, Default)]
pub(in crate::client) struct Seen {
    /// The project after the last round. `None` if everything has to be offered.
    project: Option<Arc<Manifest>>,
    /// The paths that the job has not taken then.
    skipped: BTreeSet<Vec<u8>>,
}

impl Seen {
    pub(in crate::client) fn is_empty(&self) -> bool {
        self.project.is_none()
    }

    /// Whether a project may have anything to offer.
    pub(in crate::client) fn lacks(&self, project: &Editable) -> bool {
        !self.skipped.is_empty() || self.project.as_ref() != Some(&project.manifest)
    }

    pub(in crate::client) fn update(
        &mut self,
        project: &Editable,
        skipped: &BTreeMap<Vec<u8>, Skipped>,
    ) {
        // A node names only so many.
        self.project = (skipped.len() < PAGE).then(|| Arc::clone(&project.manifest));
        self.skipped = skipped.keys().cloned().collect();
    }

    /// `entry` is what the project has at the path.
    fn is_new(&self, path: &[u8], entry: Option<&Entry>) -> bool {
        self.project.as_ref().is_none_or(|project| project.find(path) != entry)
            || ancestors(path).any(|above| self.skipped.contains(above))
    }
}

/// The project as it is.
pub(in crate::client) struct Editable {
    root: PathBuf,
    manifest: Arc<Manifest>,
    results: Option<Earlier>,
    pub(in crate::client) private_folders: PrivateFolders,
    /// The folders in which an edit can appear.
    pub(in crate::client) folders: BTreeSet<PathBuf>,
    /// What is in those folders, and is not sent.
    pub(in crate::client) left_out: BTreeSet<PathBuf>,
    /// What is not offered to the job although no rule leaves it out, and why.
    pub(in crate::client) held_back: BTreeMap<Vec<u8>, Skipped>,
}

impl Editable {
    /// Scans a project with the rules of its first upload. What the node says in `state` can only
    /// leave more out. Blocks.
    pub(in crate::client) fn read(
        source: &Source,
        state: &ProjectState,
        common: &BTreeMap<ByteBuf, Version>,
        memory: &mut Memory,
    ) -> Result<Self, Error> {
        let root = source.root.clone();
        let places: Vec<&Path> = state.places.iter().map(|place| path_of(place)).collect();
        let mut found = scan(&root, &places, None)?;
        // The folder may have been moved, or its disk unmounted.
        if found.is_empty() && found.left_out.is_empty() {
            let told = format!("{} has no files, so the job keeps its own", root.display());
            return Err(Error::usage(told));
        }
        memory.ignored.update(&root, path_of(&state.root), &found);
        let results = Earlier::new(&state.results, path_of(&state.start), true, None);
        let mut folders = BTreeSet::from([root.clone()]);
        let mut left_out: BTreeSet<_> = found.left_out.iter().map(|it| it.at.clone()).collect();
        // The job has a link for each single file of its data.
        let links = common.keys().filter(|path| {
            state.places.iter().any(|place| name_in_place(place) == Some(split(path).1))
        });
        left_out.extend(links.map(|link| root.join(path_of(link))));
        found.found.retain(|it| {
            let is_in_place = state.places.iter().any(|place| is_in_or_at(&it.path, place));
            let is_sent = !is_in_place && is_code(&it.path, results.as_ref());
            if it.what == What::Folder && !is_in_place {
                folders.insert(root.join(path_of(&it.path)));
            } else if !is_sent {
                left_out.insert(root.join(path_of(&it.path)));
            }
            is_sent
        });

        found.exclude(&found.unasked(&root, |path| common.contains_key(Bytes::new(path))));
        let mut held_back = memory.ignored.hold_back_new(source, &mut found, common)?;
        held_back.extend(memory.hold_back_large(source, &mut found));
        let private_folders = std::mem::take(&mut found.private_folders);
        let mut manifest = memory.hashes.manifest(&root, found)?;
        held_back.extend(memory.ignored.hold_back_edits(source, &mut manifest, common));
        let manifest = manifest.into();
        Ok(Self { root, manifest, results, private_folders, folders, left_out, held_back })
    }

    /// What is new and differs from the common versions, with the folders above it. Blocks.
    pub(in crate::client) fn changes(
        &self,
        common: &BTreeMap<ByteBuf, Version>,
        seen: &Seen,
    ) -> Manifest {
        let changed = self.manifest.entries.iter().filter(|entry| {
            common.get(&entry.path) != Some(&version_of(&entry.kind))
                && seen.is_new(&entry.path, Some(entry))
        });
        let deleted = common.keys().filter(|path| self.is_deleted(path) && seen.is_new(path, None));
        Manifest {
            entries: self.manifest.with_folders(changed),
            removed: deleted.cloned().collect(),
            growing: Vec::new(),
        }
    }

    /// A file that a rule leaves out is not deleted.
    fn is_deleted(&self, path: &[u8]) -> bool {
        let is_gone = || {
            let found = self.root.join(path_of(path)).symlink_metadata();
            found.is_err_and(|error| matches!(error.kind(), NotFound | NotADirectory))
        };
        let is_link = |above: &[u8]| {
            self.manifest.find(above).is_some_and(|it| matches!(it.kind, Kind::Link(_)))
        };
        self.manifest.find(path).is_none()
            && !is_summary(path)
            && is_code(path, self.results.as_ref())
            && !ancestors(path).any(|above| self.left_out.contains(&self.root.join(path_of(above))))
            && (is_gone() || ancestors(path).any(is_link))
    }
}

pub(in crate::client) fn path_of(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn is_code(path: &[u8], results: Option<&Earlier>) -> bool {
    // A notebook is code and a result at once.
    let is_result = results.is_some_and(|it| !it.is_code(path)) && !path.ends_with(b".ipynb");
    !is_result && !is_by_product(split(path).1)
}

/// Whether a file is one that an editor keeps beside the edited one, or a result that was saved
/// under another name, such as `notes.txt.job-1408231977`.
fn is_by_product(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name);
    let is_swap =
        name.starts_with('.') && [".swo", ".swp", ".swx"].iter().any(|it| name.ends_with(it));
    let is_number = |text: &str| {
        !text.is_empty() && text.chars().all(|it| it.is_ascii_digit() || it == '.' || it == '-')
    };
    is_swap
        || name.ends_with('~')
        || name.starts_with(".#")
        || is_of_other_rank(name.as_bytes())
        || name == ".DS_Store"
        || name.rsplit_once(".job-").is_some_and(|(_, number)| is_number(number))
}
