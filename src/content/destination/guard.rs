//! Gathers the facts for the rule (`results/rule.rs`), and finds the name that a result gets.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, Stat, linkat, openat, readlinkat, renameat, statat,
};
use serde_bytes::Bytes;

use super::folders::real_path;
use super::{Destination, exists};
use crate::content::checkpoint::{Overwritten, folder_of, is_state, is_torn};
use crate::content::{RankReport, hash};
use crate::fs::below::open_file_below;
use crate::fs::stamp::{FileTime, Stamp};
use crate::model::files::{Entry, FileHash, Kind, Manifest, join, portable_link, split};
use crate::results::index::{Common, IndexedJob, ResultIndex};
use crate::results::rule::{self, Arrived, Conflict, Facts, Local, Verdict, Writer};
use crate::results::scope::{Budget, Scope};
use crate::runtime::{NO_FILE, modified};

/// The job from which files come. With a guard, the rule decides what they replace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guard {
    /// The id of the job, of its element, or of its shared path.
    pub(crate) id: String,
    /// What the submission knew about the job.
    pub(crate) job: Arc<IndexedJob>,
    pub(crate) index: Option<ResultIndex>,
    pub(crate) scope: Scope,
    /// What other folders of the job have used of its budget.
    pub(crate) spent: Budget,
    /// What is added to the name of a result if that name is taken.
    pub(crate) suffix: String,
    pub(crate) attempt: u64,
    /// Whether the job has started with files of an earlier attempt.
    pub(crate) has_restarted: bool,
    /// Whether a later transfer follows. Only that one reads files again that have arrived before.
    pub(crate) is_early: bool,
    /// Whether the job has ended without success.
    pub(crate) has_failed: bool,
    /// Whether no file gets its name before all files have arrived.
    pub(crate) is_backup: bool,
    /// See [`Facts::is_pulled`].
    pub(crate) is_pulled: bool,
}

/// All methods block.
impl Destination {
    pub(super) fn look(&self, here: &[u8]) -> Option<Stat> {
        let (above, name) = split(here);
        statat(self.folder(above, false).ok()?, name, AtFlags::SYMLINK_NOFOLLOW).ok()
    }

    /// What becomes of an entry at a path here, at which `found` is.
    pub(super) fn verdict(&self, here: &[u8], found: Option<&Stat>, entry: &Entry) -> Verdict {
        let is_cut = match found {
            Some(found) => self.is_cut(here, entry, found.st_size.cast_unsigned()),
            None => self.lent_size(here).is_some() && self.is_cut(here, entry, 0),
        };
        self.ask(here, found, |facts| rule::on_write(&Facts { is_cut, ..*facts }))
    }

    /// Whether an entry would overwrite a file at this path.
    pub(crate) fn replaces(&self, here: &[u8], entry: &Entry) -> bool {
        self.look(here)
            .is_some_and(|found| self.verdict(here, Some(&found), entry) == Verdict::Write)
    }

    /// Whether a path has a file that the job has neither been given nor delivered.
    pub(crate) fn has_changed(&self, here: &[u8]) -> bool {
        self.look(here)
            .is_some_and(|found| !self.ask(here, Some(&found), |facts| facts.has_job_had_it()))
    }

    pub(super) fn may_delete(&self, here: &[u8], found: &Stat) -> bool {
        self.ask(here, Some(found), rule::may_delete)
    }

    pub(super) fn is_superseded(&self, here: &[u8]) -> bool {
        self.ask(here, None, |facts| facts.is_superseded())
    }

    pub(super) fn is_unedited_download(&self, here: &[u8], found: &Stat) -> bool {
        self.arrived(here, Some(found)).is_some()
            && self.ask(here, Some(found), |facts| facts.is_unedited_download())
    }

    fn ask<T>(&self, here: &[u8], found: Option<&Stat>, rule: impl FnOnce(&Facts<'_>) -> T) -> T {
        let Some(guard) = &self.guard else { return rule(&Facts::default()) };
        let given = self.given(here);
        let arrived = self.arrived(here, found);
        let local = match found {
            None => Local::Absent,
            // A file is read only if there is a hash to compare it with.
            Some(_) if given.is_empty() && arrived.is_none() => Local::Other,
            Some(found) => self.content(here, found).map_or(Local::Other, Local::Content),
        };
        let has_only_sent_files = self.state.lock().appendix.rank.is_none() && !guard.has_restarted;
        rule(&Facts {
            local,
            given: &given,
            was_sent: has_only_sent_files && guard.job.submitted.0 > 0,
            arrived,
            is_cut: false,
            is_fresh: guard.job.is_fresh,
            is_pulled: guard.is_pulled,
        })
    }

    pub(crate) fn given(&self, here: &[u8]) -> Vec<FileHash> {
        let path = Bytes::new(here);
        let of_node = self.state.lock().appendix.replaced.get(path).copied();
        let of_submission =
            self.guard.as_ref().and_then(|guard| guard.job.given.get(path).copied());
        of_node.into_iter().chain(of_submission).filter(|content| *content != NO_FILE).collect()
    }

    /// The last download of a path. Without the index, the journal of this job has it.
    fn arrived(&self, here: &[u8], found: Option<&Stat>) -> Option<Arrived> {
        let indexed = self.indexed(here).map(|(common, writer)| Arrived {
            content: common.content.map(|(content, _)| content),
            writer,
            // The elements of one array do not take each other's names.
            is_unasked: common.is_unasked
                && self.guard.as_ref().is_some_and(|guard| !common.job.starts_with(&guard.job.id)),
        });
        let state = self.state.lock();
        let Some(own) = state.own.get(here) else { return indexed };

        let is_untouched = found.is_some_and(|found| own.stamp == Stamp::from(found).version());
        let content = content_of(&own.kind).map(|(content, _)| content);
        let own = Arrived { content, writer: Writer::Same, is_unasked: false };
        indexed.filter(|indexed| !is_untouched || indexed.writer == Writer::Later).or(Some(own))
    }

    pub(super) fn indexed(&self, here: &[u8]) -> Option<(Common, Writer)> {
        let Guard { index, id, job, .. } = self.guard.as_ref()?;
        index.as_ref()?.common(here, id, job)
    }

    /// Notes in the index what this machine and the job have at a path.
    pub(super) fn set_common(
        &self,
        here: &[u8],
        content: Option<(FileHash, u64)>,
        stamp: Option<(u64, FileTime)>,
    ) {
        let Some(Guard { index: Some(_), id, scope, .. }) = &self.guard else { return };
        // A file that the job was given stays a part of the project.
        let is_unasked = *scope == Scope::Plain && self.given(here).is_empty();
        let job = id.clone();
        self.record(here, Common { content, stamp, job, is_outdated: false, is_unasked });
    }

    pub(super) fn record(&self, here: &[u8], common: Common) {
        let Some(Guard { index: Some(index), job, is_pulled, .. }) = &self.guard else { return };
        index.set_common(here, common);
        let is_of_project = !is_pulled || job.submitted.0 > 0;
        self.marker.mark(&self.top, index, is_of_project.then_some(&job.id));
    }

    /// Prepares a path for an entry that may get it.
    pub(super) fn make_room(&self, folder: &OwnedFd, here: &[u8], entry: &Entry) -> io::Result<()> {
        let Some(Guard { index: Some(index), scope, .. }) = &self.guard else { return Ok(()) };
        let (above, name) = split(here);
        let Ok(found) = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) else {
            if *scope == Scope::Plain {
                // A submission that sees the file must not take it for one of the user.
                self.set_common(here, content_of(&entry.kind), None);
            }
            return Ok(());
        };
        let is_stale = self.verdict(here, Some(&found), entry) == Verdict::SetAside;
        let Some((common, _)) = self.indexed(here).filter(|_| is_stale) else { return Ok(()) };

        // The id may have come from another node.
        let job = common.job.replace(|sign: char| !sign.is_ascii_alphanumeric() && sign != '.', "");
        let mut names = numbered(name, format!("job-{job}"));
        let aside = names.find(|aside| !exists(folder, aside)).unwrap_or_default();
        // With a second link, the name has a whole file at every moment.
        linkat(folder, name, folder, aside.as_slice(), AtFlags::empty())
            .or_else(|_| renameat(folder, name, folder, aside.as_slice()))?;
        index.set_common(&join(above, &aside), Common { stamp: None, ..common });
        self.state.lock().set_aside.push(join(above, &aside));
        Ok(())
    }

    /// The hash of a file, or of the target of a link. Each version is read once.
    pub(super) fn content(&self, here: &[u8], found: &Stat) -> Option<FileHash> {
        let stamp = Stamp::from(found);
        if let Some((common, _)) = self.indexed(here)
            && common.stamp == Some(stamp.version())
        {
            return common.content.map(|(content, _)| content);
        }
        let state = self.state.lock();
        if let Some(own) = state.own.get(here).filter(|own| own.stamp == stamp.version())
            && let Some((content, _)) = content_of(&own.kind)
        {
            return Some(content);
        }
        if let Some((_, content)) = state.hashed.get(here).filter(|old| old.0 == stamp) {
            return Some(*content);
        }
        drop(state);

        let (above, name) = split(here);
        let folder = self.folder(above, false).ok()?;
        if FileType::from_raw_mode(found.st_mode).is_symlink() {
            return self.content_of_link(&folder, here);
        }
        let content = self.hash(&open_file_below(&folder, name, None).ok()?.0).ok()?;
        self.state.lock().hashed.insert(here.to_vec(), (stamp, content));
        Some(content)
    }

    /// The hash of a link as a job gets it: a link that `--out` names is sent as its file.
    fn content_of_link(&self, folder: &OwnedFd, here: &[u8]) -> Option<FileHash> {
        let name = split(here).1;
        let target = readlinkat(folder, name, Vec::new()).ok()?;
        let root = real_path(&self.top).ok()?;
        if let Some(target) = portable_link(root.as_os_str().as_bytes(), here, target.as_bytes()) {
            return Some(hash(&target));
        }
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = self.selection.names(here).then(|| openat(folder, name, flags, Mode::empty()));
        let file = std::fs::File::from(file?.ok()?);
        file.metadata().ok()?.is_file().then(|| self.hash(&file).ok())?
    }

    /// Whether an entry, or another file of its checkpoint, looks like the beginning of a longer
    /// file. The file at its path here has `size` bytes, or none.
    fn is_cut(&self, here: &[u8], entry: &Entry, size: u64) -> bool {
        self.is_shorter(here, entry, size)
            || folder_of(here).is_some_and(|folder| self.state.lock().cut.contains(folder))
    }

    fn is_shorter(&self, here: &[u8], entry: &Entry, size: u64) -> bool {
        let before = self.lent_size(here).unwrap_or(0).max(size);
        self.interrupted.is_some_and(|interrupted| interrupted.has_cut(entry, before))
    }

    /// The job may have started with a file from another node that has not arrived here.
    fn lent_size(&self, here: &[u8]) -> Option<u64> {
        let size = |report: &RankReport| Some(report.given.find(here)?.kind.content()?.1);
        self.state.lock().appendix.rank.as_ref().and_then(size)
    }

    /// Finds the checkpoints that a job has not finished. Their other files would be mixed with
    /// those of another save.
    pub(super) fn note_cut_checkpoints(&self, manifest: &Manifest) {
        let mut cut = BTreeSet::new();
        let mut checked = BTreeSet::new();
        let entries = manifest.entries.iter().filter(|_| self.interrupted.is_some());
        for entry @ Entry { path, .. } in entries.filter(|entry| is_state(&entry.path)) {
            let Some(folder) = folder_of(path) else { continue };
            let size = self.look(path).map_or(0, |found| found.st_size.cast_unsigned());
            if self.is_shorter(path, entry, size)
                || size > 0 && checked.insert(folder) && self.is_torn(split(path).0, manifest)
            {
                cut.insert(folder.to_vec());
            }
        }
        self.state.lock().cut = cut;
    }

    /// Whether the job has overwritten only a part of the checkpoint that is in a folder here.
    fn is_torn(&self, folder: &[u8], manifest: &Manifest) -> bool {
        let entries = self.folder(folder, false).ok().and_then(|open| Dir::read_from(open).ok());
        let entries = entries.into_iter().flatten().flatten();
        let mut paths: Vec<_> =
            entries.map(|entry| join(folder, entry.file_name().to_bytes())).collect();
        let removed: BTreeSet<_> = manifest.removed.iter().map(|path| path.as_slice()).collect();
        paths.retain(|path| !removed.contains(path.as_slice()) && self.selection.has(path));

        let files = paths.iter().filter_map(|path| {
            let before = modified(&self.look(path)?);
            let now = manifest.find(path).and_then(|entry| entry.modified).unwrap_or(before);
            Some(Overwritten { path, before, now })
        });
        is_torn(&files.collect::<Vec<_>>())
    }

    /// Whether an entry of a running job looks cut. Only the end of the job tells whether it is.
    pub(super) fn waits_for_end(&self, path: &[u8], entry: &Entry) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.is_early)
            && self.verdict(path, self.look(path).as_ref(), entry)
                == Verdict::KeepBoth(Conflict::Cut)
    }

    /// The name that an entry with this path here gets. `None` if the entry is here under a name
    /// that the job may not change.
    pub(super) fn free_name(
        &self,
        folder: &OwnedFd,
        path: &[u8],
        entry: &Entry,
    ) -> Option<Vec<u8>> {
        let (above, name) = split(path);
        let Some(Guard { suffix, .. }) = &self.guard else { return Some(name.to_vec()) };
        // The user may edit the second version, too.
        for free in std::iter::once(name.to_vec()).chain(numbered(name, suffix.clone())) {
            let found = statat(folder, free.as_slice(), AtFlags::SYMLINK_NOFOLLOW).ok();
            let verdict = self.verdict(&join(above, &free), found.as_ref(), entry);
            let Verdict::KeepBoth(conflict) = verdict else { return Some(free) };
            if found.is_some() && self.holds_at(&join(above, &free), entry) {
                return None;
            }

            tracing::debug!(path = ?String::from_utf8_lossy(path), ?conflict, "kept the local file");
            if free == name && self.is_wanted() {
                self.state.lock().conflicts.insert(path.to_vec(), conflict);
            }
        }
        None
    }
}

/// `NAME.SUFFIX`, `NAME.SUFFIX-2`, and so on.
fn numbered(name: &[u8], suffix: String) -> impl Iterator<Item = Vec<u8>> {
    (1..).map(move |number: u64| {
        let count = if number == 1 { String::new() } else { format!("-{number}") };
        [name, b".", suffix.as_bytes(), count.as_bytes()].concat()
    })
}

/// The hash and the size of a file, or of the target of a link.
pub(super) fn content_of(kind: &Kind) -> Option<(FileHash, u64)> {
    match kind {
        Kind::Link(target) => Some((hash(target), target.len() as u64)),
        other => other.content(),
    }
}
