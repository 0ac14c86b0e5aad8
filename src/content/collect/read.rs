//! Reads the files that were found, and serves those that are whole.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _};
use std::sync::Arc;

use rustix::fs::fstat;

use super::{CollectError, Collected, Source};
use crate::clock;
use crate::content::hash;
use crate::content::hashing::{hash_finished, hash_start};
use crate::content::serve::Serve;
use crate::content::sqlite::{Database, is_database};
use crate::content::whole::{UNFLUSHED_SECS, Version, Watch, Writers, is_active};
use crate::fs::below::{open_below, open_file_below};
use crate::fs::lane::Lane;
use crate::fs::logs::{is_log, is_record};
use crate::fs::stamp::Stamp;
use crate::model::compat::reasons::Omission;
use crate::model::files::{
    Entry, FileHash, Kind, Manifest, ManifestError, database_of, is_in_or_at, split,
};
use crate::runtime::modified;

/// Why a file of a lost task is left out.
const DOUBTFUL: &str = "it may be incomplete, because the job was lost soon after it was written; \
                        `gpuvine cp` gets it as it is, best under a new name";

/// Most unfinished files whose checkpoints are looked for.
const UNFINISHED_MAX: usize = 256;

/// A file that can be sent.
struct Taken {
    hash: FileHash,
    size: u64,
    modified: i64,
    is_growing: bool,
    /// See [`Collected::kept`].
    kept: Option<File>,
}

impl Source {
    /// Reads all files that were found, and leaves out those that are not whole. `go_on` is told
    /// how many bytes are left, and says whether somebody still waits. Blocks.
    pub(crate) fn read(
        &self,
        found: &mut Collected,
        mut go_on: impl FnMut(u64) -> bool,
    ) -> Result<Manifest, CollectError> {
        if self.follows {
            self.drop_logs(found);
        }
        let mut left = found.bytes;
        let mut failed = Vec::new();
        let mut watch = Watch::new(self.writers == Writers::Running { takes_idle: true });
        for (path, entry) in &mut found.files {
            let Kind::File { hash, size, .. } = &mut entry.kind else { continue };
            let before = left;
            left -= *size;
            let go_on = |read| go_on(before.saturating_sub(read));
            let real = found.aliases.get(path).unwrap_or(path);
            if let Some(known) = found.known.get(&entry.path) {
                *hash = *known;
                continue;
            }
            match self.take(real, found.last_change, found.is_backup, &mut watch, go_on) {
                Ok(taken) => {
                    *hash = taken.hash;
                    *size = taken.size;
                    entry.modified = Some(taken.modified);
                    found.growing.extend(taken.is_growing.then(|| entry.path.clone()));
                    found.kept.extend(taken.kept.map(|file| (path.clone(), file)));
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error.into()),
                Err(error) => failed.push((path.clone(), error.to_string())),
            }
        }
        for folder in std::mem::take(&mut found.checkpoints) {
            if self.is_being_filled(&folder, found, &failed) {
                failed.retain(|(path, _)| !is_in_or_at(path, &folder));
                found.leave_out(&folder, Omission::BEING_WRITTEN);
            }
        }
        let held = self.held_back(&failed, found);
        failed.retain(|(path, _)| !held.contains_key(path));
        for (path, why) in failed.into_iter().chain(held) {
            found.leave_out(&path, &why);
        }
        Ok(found.manifest()?)
    }

    /// The whole files that wait for those that have `failed`, each with the reason.
    fn held_back(
        &self,
        failed: &[(Vec<u8>, String)],
        found: &Collected,
    ) -> BTreeMap<Vec<u8>, String> {
        let mut held = BTreeMap::new();
        // `gpuvine cp` gets each whole file.
        if failed.is_empty() || self.changes.is_none() {
            return held;
        }
        let was_whole = self.was_whole();
        let unfinished = failed
            .iter()
            .filter(|(_, why)| why == DOUBTFUL || Omission::parse(why) == Omission::BeingWritten);
        for (path, why) in unfinished.take(UNFINISHED_MAX) {
            let others = found.saved_with(path, &was_whole);
            held.extend(others.into_iter().map(|other| (other, why.clone())));
        }
        held
    }

    /// Replaces the logs of SQLite by their databases, which [`Self::take`] completes with them.
    fn drop_logs(&self, found: &mut Collected) {
        let logs: Vec<_> =
            found.files.keys().filter(|it| database_of(it).is_some()).cloned().collect();
        for log in logs {
            let path = database_of(&log).unwrap_or_default();
            let Some(database) = Database::open(&self.top.folder, path, self.owner) else {
                continue;
            };
            // A user who has named only the log gets that.
            if !found.files.contains_key(path) && !self.was_given(path) {
                continue;
            }
            found.files.remove(&log);
            found.known.remove(serde_bytes::Bytes::new(path));
            if database.has_log()
                && let Ok((_, about)) = open_file_below(&self.top.folder, path, self.owner)
            {
                found.add(path.to_vec(), super::file_kind(&about), modified(&about));
            }
        }
    }

    /// Reads one file. `last_change` is that of all files.
    fn take(
        &self,
        path: &[u8],
        last_change: i64,
        is_backup: bool,
        watch: &mut Watch,
        go_on: impl FnMut(u64) -> bool,
    ) -> io::Result<Taken> {
        let (mut file, about) = open_file_below(&self.top.folder, path, self.owner)?;
        let (version, about) = match self.writers {
            Writers::Running { .. } => watch.look(&self.top.folder, path, &file)?,
            Writers::Lost { last_output, .. }
                if last_change.max(last_output) - self.writers.changed_at(&about)
                    < UNFLUSHED_SECS =>
            {
                if !is_log(path) && !is_record(path) {
                    return Err(io::Error::other(DOUBTFUL));
                }
                (Version::Growing, about)
            }
            Writers::Lost { .. } | Writers::None => (Version::AsItIs, about),
        };
        // A server may open its database anew for each request.
        let is_in_use = matches!(version, Version::Open)
            || is_backup && matches!(version, Version::Closed) && is_active(&about);
        if self.follows
            && is_database(&file)
            && let Some(database) = Database::open(&self.top.folder, path, self.owner)
            && (is_in_use || database.has_log())
        {
            let copy = match database.snapshot()? {
                None if is_backup => database.locked_snapshot()?,
                copy => copy,
            };
            let copy = copy.ok_or_else(|| io::Error::other(Omission::BEING_WRITTEN))?;
            let (hash, size) = hash_start(&copy, copy.metadata()?.len(), go_on)?;
            let modified = modified(&about);
            return Ok(Taken { hash, size, modified, is_growing: false, kept: Some(copy) });
        }
        let mut is_growing = matches!(version, Version::Growing);
        let may_change = matches!(version, Version::Closed);
        let is_copy = matches!(version, Version::Copied(_));
        match version {
            Version::Open => return Err(io::Error::other(Omission::BEING_WRITTEN)),
            // The service may be writing this file anew.
            Version::Growing if is_backup && watch.is_appended(&about) != Some(true) => {
                return Err(io::Error::other(Omission::BEING_WRITTEN));
            }
            Version::Copied(copy) => file = copy,
            Version::Closed | Version::AsItIs | Version::Growing => {}
        }
        let (hash, size) = match self.writers {
            Writers::None => hash_finished(&file, go_on)?,
            _ if may_change && Stamp::from(&about).is_settled(clock::wall()) => {
                hash_finished(&file, go_on)?
            }
            // The file may grow all the time.
            _ => hash_start(&file, about.st_size.cast_unsigned(), go_on)?,
        };
        if may_change && Stamp::from(&fstat(&file)?) != Stamp::from(&about) {
            if is_backup || !is_record(path) {
                return Err(io::Error::other(Omission::BEING_WRITTEN));
            }
            is_growing = true;
        }
        let is_running = matches!(self.writers, Writers::Running { .. });
        let kept = (is_running && watch.keeps(&about) || is_copy).then_some(file);
        Ok(Taken { hash, size, modified: modified(&about), is_growing, kept })
    }

    /// Whether the task is saving a checkpoint into this folder. One with a log in it is the folder
    /// of a whole run.
    fn is_being_filled(
        &self,
        folder: &[u8],
        found: &Collected,
        failed: &[(Vec<u8>, String)],
    ) -> bool {
        let is_inside = |path: &[u8]| split(path).0 == folder;
        let start = [folder, b"/"].concat();
        let below = found.files.range(start..).take_while(|(path, _)| is_in_or_at(path, folder));
        let mut inside = below.map(|(path, _)| path).filter(|path| is_inside(path));
        if inside.any(|path| is_log(path) || found.growing.iter().any(|it| it == path))
            || !found.files.contains_key(folder)
        {
            return false;
        }
        let now = open_below(&self.top.folder, folder).and_then(|open| Ok(fstat(open)?));
        now.ok().map(|now| modified(&now)) != found.folders.get(folder).copied()
            || failed.iter().any(|(path, why)| {
                is_inside(path) && Omission::parse(why) == Omission::BeingWritten
            })
    }

    /// Serves the files of a manifest, as long as they are not changed.
    pub(crate) fn serve(
        self,
        found: Collected,
        manifest: Manifest,
        disk: Lane,
    ) -> (FileHash, Serve) {
        let mut bytes = found.private_folders.encode(&manifest);
        if let Some(appendix) = &found.appendix {
            appendix.append_to(&mut bytes);
        }
        let bytes: Arc<[u8]> = bytes.into();
        let hash = hash(&bytes);
        let Collected { aliases, kept, .. } = found;
        let open = move |entry: &Entry| {
            if let Some(mut file) = kept.get(entry.path.as_slice()) {
                file.rewind()?;
                return file.try_clone();
            }
            let path = aliases.get(entry.path.as_slice()).unwrap_or(&entry.path);
            open_file_below(&self.top.folder, path, self.owner).map(|(file, _)| file)
        };
        (
            hash,
            Serve { bytes, manifest: Arc::new(manifest), open: crate::content::opener(open), disk },
        )
    }
}

impl Collected {
    /// The files that are sent as they are on the disk, so that their checksums apply.
    pub(crate) fn plain_files(&self) -> Manifest {
        let plain = self.files.iter().filter(|(path, _)| !self.kept.contains_key(*path));
        plain.map(|(_, entry)| entry.clone()).collect::<Vec<_>>().into()
    }

    /// The manifest of the files, once they were read.
    pub(crate) fn manifest(&self) -> Result<Manifest, ManifestError> {
        let manifest = Manifest {
            entries: self.files.values().cloned().collect(),
            removed: self.removed.clone(),
            growing: self.growing.clone(),
        };
        manifest.check().map(|()| manifest)
    }
}
