//! The results of earlier jobs. A job finds them in its `--out` paths, as it would on this machine,
//! so that it can resume from a checkpoint.
//!
//! Above the limit, the job gets the newest checkpoints (`newest.rs`).

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use serde_bytes::ByteBuf;

use super::{Found, Scan, What, newest};
use crate::client::project::Project;
use crate::client::project::outgoing::{Asked, Private, may_leave};
use crate::client::project::rules::OWN;
use crate::content::Selection;
use crate::content::checkpoint::{folder_of, is_of_training};
use crate::model::files::{ancestors, join, split};
use crate::model::folder::resolve;
use crate::results::lending::Lending;
use crate::results::limits;

/// Most bytes that are sent without `--upload-max`. Each run copies all of them on its node.
const BYTES_MAX: u64 = 5_000_000_000;

/// Most files and folders.
pub(crate) const RESULTS_MAX: usize = 100_000;

/// Which earlier results a job gets.
#[derive(Clone, Debug)]
pub(crate) struct Earlier {
    all: Selection,
    /// Without the patterns that also mean the code, such as `.`.
    specific: Selection,
    /// Whether there is such a pattern.
    pub(crate) includes_code: bool,
    /// `None` for `--fresh`.
    pub(crate) bytes_max: Option<u64>,
    /// Whether a scan lists all files in the paths, whatever their size and `.gpuvineignore` say.
    pub(super) overrides: bool,
    /// Whether gpuvine has chosen the paths. It has then also chosen the ignored files to send.
    pub(crate) is_inferred: bool,
    /// The paths in the project that the job's command may name.
    pub(crate) named: Vec<Vec<u8>>,
    pub(super) lending: Lending,
}

/// What has become of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chosen {
    pub(crate) files: BTreeSet<Vec<u8>>,
    pub(crate) bytes: u64,
    /// Whether there are more than [`RESULTS_MAX`], so that not all were counted.
    pub(crate) are_too_many: bool,
    pub(crate) are_sent: bool,
    /// The topmost paths that are left out because of the limit, and their bytes.
    pub(crate) too_old: (Vec<ByteBuf>, u64),
    /// The paths that `.gpuvineignore` leaves out.
    pub(crate) excluded: BTreeSet<Vec<u8>>,
    /// A result that has got another name, and that is newer than the file with its own name.
    /// `None` if that file is only a part of its checkpoint.
    pub(crate) newer_beside: Option<String>,
    /// The files that are sent as results of the jobs that it waits for.
    pub(crate) inherited: BTreeSet<Vec<u8>>,
}

impl Earlier {
    /// For a job with these patterns, which starts in the folder `start` of its project.
    pub(crate) fn new(
        patterns: &[String],
        start: &Path,
        is_fresh: bool,
        upload_max: Option<u64>,
    ) -> Option<Self> {
        let any_file = join(start.as_os_str().as_bytes(), b"any-file");
        let is_specific = |pattern: &&String| {
            Selection::new(std::slice::from_ref(pattern)).is_ok_and(|one| !one.has(&any_file))
        };
        let specific: Vec<String> = patterns.iter().filter(is_specific).cloned().collect();
        Some(Self {
            all: Selection::new(patterns).ok()?,
            specific: Selection::new(&specific).ok()?,
            includes_code: specific.len() < patterns.len(),
            bytes_max: (!is_fresh)
                .then_some(upload_max.unwrap_or_else(|| limits::bytes(BYTES_MAX))),
            overrides: false,
            is_inferred: false,
            named: Vec::new(),
            lending: Lending::default(),
        })
    }

    /// A word may be a path, or end in one as in `--resume=runs/last.pt`.
    pub(crate) fn for_command(self, command: &[OsString], project: Option<&Project>) -> Self {
        let Some(Project { root, folder, .. }) = project else { return self };
        let words = command.iter().map(|word| word.as_bytes());
        let in_scripts = words.clone().flat_map(|word| word.split(|byte| b" ;'\"".contains(byte)));

        let mut named = self.named.clone();
        for word in words.chain(in_scripts) {
            let values = word.splitn(2, |byte| *byte == b'=').skip(1);
            for text in values.chain([word]).filter(|text| !text.is_empty()) {
                let path = root.join(folder).join(OsStr::from_bytes(text));
                let inside = path.strip_prefix(root).ok();
                named.extend(inside.and_then(|inside| resolve(b"", inside.as_os_str().as_bytes())));
            }
        }
        named.retain(|path| self.has(path));
        Self { named, ..self }
    }

    pub(crate) fn with_lending(&self, lending: &Lending) -> Self {
        Self { lending: lending.clone(), ..self.clone() }
    }

    pub(super) fn overriding(self, is_inferred: bool) -> Self {
        Self { overrides: true, is_inferred, ..self }
    }

    /// Whether a path is in the `--out` paths.
    pub(crate) fn has(&self, path: &[u8]) -> bool {
        self.all.has(path)
    }

    /// Whether a path is a result, and not code, whatever git says about it.
    pub(super) fn is_result(&self, path: &[u8]) -> bool {
        self.specific.has(path)
    }

    /// Whether a path that git does not ignore belongs to the code, and not to the results.
    pub(crate) fn is_code(&self, path: &[u8]) -> bool {
        !self.is_result(path) || is_script(path)
    }

    pub(super) fn names(&self, path: &[u8]) -> bool {
        self.all.names(path)
    }

    /// Whether to look at something that git ignores. `--out .` does not send `.env`.
    pub(super) fn wants(&self, path: &[u8], may_be_folder: bool) -> bool {
        let means =
            |selection: &Selection| selection.has(path) || may_be_folder && selection.reaches(path);
        let asked = if means(&self.specific) {
            Asked::ByName
        } else if means(&self.all) {
            Asked::WithProject
        } else {
            Asked::Not
        };
        may_leave(Private::IgnoredFile(split(path).1), asked)
    }

    /// Removes the earlier results from a scan if they are not sent.
    pub(super) fn choose(&self, root: &Path, scan: &mut Scan, are_too_many: bool) {
        let is_earlier = |path: &[u8]| {
            let is_input = !self.has(path) && !self.all.reaches(path);
            scan.ignored.contains(path) && !is_input || !self.is_code(path)
        };
        let earlier = scan.found.iter().filter(|found| is_earlier(&found.path));
        let mut earlier: Vec<&Found> = earlier.filter(|found| found.stamp().is_some()).collect();
        let limit = if self.overrides { Some(u64::MAX) } else { self.bytes_max };
        let are_sent = limit.is_some() && !are_too_many;
        let too_old = newest::too_old(&earlier, self, limit.unwrap_or(u64::MAX));

        earlier.retain(|found| !self.lending.replaces(&found.path));
        let (old, new): (Vec<&Found>, Vec<&Found>) =
            earlier.into_iter().partition(|found| too_old.contains(&found.path));
        let bytes = new.iter().map(|found| found.size()).sum();
        let old_bytes = old.iter().map(|found| found.size()).sum();
        let files = new.iter().map(|found| found.path.clone()).collect();
        let newer_beside = newer_beside(&new);
        let too_old: BTreeSet<&[u8]> = too_old.iter().flat_map(|path| ancestors(path)).collect();

        let stays = |found: &Found| match found.what {
            _ if self.lending.replaces(&found.path) => false,
            _ if !is_earlier(&found.path) => true,
            // A command may write `runs/log` without creating `runs`.
            What::Folder if self.names(&found.path) => true,
            _ => are_sent && self.has(&found.path) && !too_old.contains(found.path.as_slice()),
        };
        let mut kept: BTreeSet<Vec<u8>> = BTreeSet::new();
        let mut unsent: BTreeSet<Vec<u8>> = BTreeSet::new();
        // A folder comes after what is in it.
        for found in scan.found.iter().rev() {
            if stays(found) || kept.contains(&found.path) {
                kept.extend([found.path.clone(), split(&found.path).0.to_vec()]);
            } else if self.lending.lends(&found.path) {
                kept.insert(split(&found.path).0.to_vec());
            } else if self.has(&found.path) && !self.lending.replaces(&found.path) {
                unsent.insert(found.path.clone());
            }
        }
        scan.found.retain(|found| kept.contains(&found.path));
        let topmost = unsent.iter().filter(|path| !unsent.contains(split(path).0));
        let too_old = (topmost.map(|path| path.clone().into()).collect(), old_bytes);
        let excluded = scan.left_out.iter().filter(|entry| entry.why == OWN);
        let excluded = excluded.filter_map(|entry| entry.at.strip_prefix(root).ok());
        let excluded = excluded.map(|path| path.as_os_str().as_bytes().to_vec()).collect();

        let inherited = BTreeSet::new();
        scan.results = Chosen {
            files,
            bytes,
            are_too_many,
            are_sent,
            inherited,
            too_old,
            excluded,
            newer_beside,
        };
    }
}

/// See [`Chosen::newer_beside`]. The files are ordered by path.
fn newer_beside(files: &[&Found]) -> Option<String> {
    files.iter().find_map(|beside| {
        let path = str::from_utf8(&beside.path).ok()?;
        let (own, _) = path.rsplit_once(".job-")?;
        let own = files.binary_search_by(|found| found.path.as_slice().cmp(own.as_bytes())).ok()?;
        let own = files[own];
        let folder = folder_of(&own.path).filter(|_| beside.modified > own.modified)?;
        let is_companion = |other: &&Found| {
            let name = split(&other.path).1;
            folder_of(&other.path) == Some(folder)
                && is_of_training(name)
                && !name.starts_with(split(&own.path).1)
        };
        (!is_of_training(&own.path) && !files.iter().any(is_companion)).then(|| path.to_owned())
    })
}

/// An experiment may have its code next to its results.
fn is_script(path: &[u8]) -> bool {
    path.ends_with(b".py") || path.ends_with(b".sh")
}
