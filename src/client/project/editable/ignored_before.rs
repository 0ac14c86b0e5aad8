//! Decides which new files and edits a job does not get because a rule has ignored them before.

use std::collections::BTreeMap;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use serde_bytes::{ByteBuf, Bytes};

use super::{Source, path_of};
use crate::best_effort;
use crate::client::Error;
use crate::client::history::{Overrides, Submission};
use crate::client::project::copies::originals_of;
use crate::client::project::once_ignored::OnceIgnored;
use crate::client::project::outgoing::{Asked, Private, may_leave};
use crate::client::project::rule_log::VersionId;
use crate::client::project::rules::{Tracked, is_brought_back};
use crate::client::project::scan::{Scan, What};
use crate::client::project::seen_rules::SeenRules;
use crate::content::edits::version_of;
use crate::model::edits::{Skipped, Version};
use crate::model::files::{Entry, Kind, Manifest, ancestors};

/// What this machine knows about the earlier rules of the project of one job. All methods block.
pub(super) struct IgnoredBefore {
    /// The id of the job, or of its array.
    job: String,
    paths: OnceIgnored,
    rules: SeenRules,
    overrides: Overrides,
    /// The files that git has tracked at the last scan.
    tracked: Tracked,
}

impl IgnoredBefore {
    /// `is_from_here` says that the job was submitted on this node.
    pub(super) fn of(root: &Path, job: String, is_from_here: bool) -> Self {
        let record = Submission::for_sync(&job);
        // Such a job has had a record with the start of its rules, unless 0.4 has submitted it.
        let lost = (is_from_here && record.version.is_some()).then_some(VersionId::LOST);
        Self {
            job,
            paths: OnceIgnored::default(),
            rules: SeenRules::of_job(root, record.rule_files, record.rules_before.or(lost)),
            overrides: record.overrides,
            tracked: Tracked::of(root),
        }
    }

    /// Stores what a scan has found, and reads what other commands have stored. The job was
    /// submitted in `original`, of which this project may be a copy.
    pub(super) fn update(&mut self, root: &Path, original: &Path, scan: &Scan) {
        self.paths.update(root, &scan.left_out);
        self.rules.update(root, original, &scan.rule_files);
        if original != root {
            self.paths.add_stored(original);
        }
        self.overrides = Submission::for_sync(&self.job).overrides;
        self.tracked = Tracked::of(root);
    }

    /// Removes from a scan the new paths that were ignored before, unless the user names them.
    /// Returns those paths.
    pub(super) fn hold_back_new(
        &self,
        source: &Source,
        scan: &mut Scan,
        common: &BTreeMap<ByteBuf, Version>,
    ) -> Result<BTreeMap<Vec<u8>, Skipped>, Error> {
        let mut held = BTreeMap::new();
        scan.found.retain(|found| {
            let new =
                ancestors(&found.path).take_while(|path| !common.contains_key(Bytes::new(path)));
            let ignored = new.filter(|path| {
                let is_folder = *path != found.path || found.what == What::Folder;
                let was_ignored = self.was_ignored(&source.root, path_of(path), is_folder)
                    || self.is_covered(source, path, ancestors(path).skip(1));
                let asked = if source.includes(path) { Asked::ByUser } else { Asked::WithProject };
                was_ignored && !may_leave(Private::OnceIgnoredFile, asked)
            });
            let Some(topmost) = ignored.last() else { return true };
            held.insert(topmost.to_vec(), self.reason());
            false
        });

        source.check_included(scan, &held)?;
        self.remember_included(source);
        Ok(held)
    }

    /// Removes from a manifest the edited files of the job that were ignored before, because a
    /// secret may have been added to them meanwhile. Returns those paths.
    pub(super) fn hold_back_edits(
        &self,
        source: &Source,
        manifest: &mut Manifest,
        common: &BTreeMap<ByteBuf, Version>,
    ) -> Vec<(Vec<u8>, Skipped)> {
        let held = manifest.entries.extract_if(.., |Entry { path, kind, .. }| {
            let is_edited = *kind != Kind::Folder
                && common.get(path).is_some_and(|version| *version != version_of(kind));
            let path = path.as_slice();
            let unnamed = ancestors(path)
                .take_while(|above| !is_brought_back(&source.root, path_of(above), *above != path));
            // The first of the two searches reads no file.
            is_edited
                && self.is_covered(source, path, ancestors(path))
                && self.is_covered(source, path, unnamed)
        });
        held.map(|entry| (entry.path.into_vec(), self.reason())).collect()
    }

    fn reason(&self) -> Skipped {
        if self.rules.are_lost() { Skipped::RulesLost } else { Skipped::WasIgnored }
    }

    /// Whether a rule has ignored this path, or a file of which it is a copy.
    fn was_ignored(&self, root: &Path, path: &Path, is_folder: bool) -> bool {
        let originals = if is_folder { Vec::new() } else { originals_of(path) };
        originals.iter().map(PathBuf::as_path).chain([path]).any(|path| {
            self.paths.contains(path)
                || !self.rules.ignoring(&root.join(path), is_folder).is_empty()
        })
    }

    /// Whether a rule has matched one of these ancestors of a path, git does not track the path,
    /// and the user has named neither the path nor one of its folders since then.
    fn is_covered<'a>(
        &self,
        source: &Source,
        path: &[u8],
        above: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        let mut ignoring = above.flat_map(|above| {
            self.rules.ignoring(&source.root.join(path_of(above)), above != path)
        });
        ignoring.any(|version| !self.was_included(source, path, version))
            && !ancestors(path).any(|above| source.includes(above))
            && !self.tracked.has(&source.root.join(path_of(path)))
    }

    /// Whether the user has named a path or one of its folders after this version had vanished.
    fn was_included(&self, source: &Source, path: &[u8], version: VersionId) -> bool {
        ancestors(path)
            .filter_map(|above| self.overrides.get(&source.key_of(path_of(above))))
            .any(|versions| versions.contains(&version))
    }

    fn remember_included(&self, source: &Source) {
        let named = source.included.iter().map(|path| source.key_of(path));
        let mut new: Overrides = named.map(|key| (key, self.rules.vanished().collect())).collect();
        new.retain(|key, versions| self.overrides.get(key) != Some(&*versions));
        if !new.is_empty() {
            let added = Submission::add_overrides(&self.job, new);
            best_effort::log("note the included paths of", &source.root, added);
        }
    }
}

impl Source {
    /// The key of a path of the project in [`Overrides`].
    fn key_of(&self, path: &Path) -> ByteBuf {
        self.root.join(path).into_os_string().into_vec().into()
    }

    fn includes(&self, path: &[u8]) -> bool {
        self.included.iter().any(|named| path_of(path) == named)
    }

    /// `--include` neither overrides a rule that still exists, nor sends a part of an ignored
    /// folder.
    fn check_included(&self, scan: &Scan, held: &BTreeMap<Vec<u8>, Skipped>) -> Result<(), Error> {
        for named in &self.included {
            let option = format!("--include {}", named.display());
            if let Some(cause) = scan.left_out.iter().find(|entry| named.starts_with(&entry.path)) {
                let hint = format!("first add `!{}` to .gpuvineignore", cause.path);
                let message = format!("{option}: a rule still leaves it out");
                return Err(Error::usage(message).hint(hint));
            }
            if ancestors(named.as_os_str().as_bytes()).any(|above| held.contains_key(above)) {
                let message = format!("{option}: its whole directory was ignored");
                return Err(Error::usage(message).hint("name the directory, or use `gpuvine cp`"));
            }
        }
        Ok(())
    }
}
