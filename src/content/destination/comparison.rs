//! Says what a download would change, without downloading anything.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;

use rustix::fs::Stat;

use super::{Destination, content_of};
use crate::content::{FetchError, Listing};
use crate::fs::stamp::{Stamp, is_folder};
use crate::model::files::{Entry, split};
use crate::results::index::Common;
use crate::results::rule::{Conflict, Verdict, Writer};
use crate::results::scope::{Here, Reason};

#[derive(Debug, Default)]
pub(crate) struct Difference {
    /// The files and links that would get their names.
    pub(crate) missing: Vec<Entry>,
    pub(crate) deleted: BTreeSet<Vec<u8>>,
    /// The first result whose path has a file that the job has not had.
    pub(crate) conflict: Option<Vec<u8>>,
    /// The first kept file whose path has a file of the user. Only `gpuvine pull` replaces that.
    pub(crate) unpulled: Option<Vec<u8>>,
}

/// All methods block.
impl Destination {
    /// Compares the results of an ended job with the files here. If the job `is_downloaded`, a
    /// file that has arrived is not missing: the user has changed or deleted it.
    pub(crate) fn compare(
        &self,
        listing: &Listing,
        is_downloaded: bool,
    ) -> Result<Difference, FetchError> {
        let this = self.expecting(listing)?.sorting(&listing.manifest);
        this.note_cut_checkpoints(&listing.manifest);
        this.state.lock().latest = Arc::clone(&listing.manifest);

        let mut difference = Difference::default();
        for entry @ Entry { path, kind, .. } in &listing.manifest.entries {
            let parent = this.folder(split(path).0, false);
            let is_blocked = parent.is_err_and(|error| error.kind() != ErrorKind::NotFound);
            let kept = this.left_on_node.get(path.as_slice());
            let goes_on = kept.is_none_or(|reason| reason.is_some_and(Reason::goes_to_next_job));
            let is_yours = kept == Some(&Some(Reason::Yours));
            if content_of(kind).is_none()
                || is_blocked
                || !goes_on && !is_yours
                || this.holds(entry)
            {
                continue;
            }
            if is_yours
                || kept.is_some() && !matches!(this.here(path), Here::Nothing | Here::Download)
            {
                difference.unpulled.get_or_insert_with(|| path.to_vec());
                continue;
            }

            let found = this.look(path);
            match this.verdict(path, found.as_ref(), entry) {
                _ if is_downloaded && this.has_delivered(entry) => {}
                Verdict::Write | Verdict::SetAside => difference.missing.push(entry.clone()),
                Verdict::Skip | Verdict::KeepBoth(Conflict::Cut | Conflict::Deleted) => {}
                Verdict::KeepBoth(_) => {
                    difference.conflict.get_or_insert_with(|| path.to_vec());
                }
            }
        }

        let has_succeeded = this.interrupted.is_none();
        difference.deleted = this.deleted(0, has_succeeded, &listing.left_out);
        let has_kept = is_downloaded || this.left_on_node.values().any(Option::is_some);
        difference.deleted.retain(|path| {
            let found = this.look(path);
            !has_kept
                && !this.is_superseded(path)
                && this.admits_deletion(path)
                && found.is_none_or(|found| is_folder(&found) || this.may_delete(path, &found))
        });
        Ok(difference)
    }

    fn has_delivered(&self, Entry { path, kind, .. }: &Entry) -> bool {
        let indexed = self.indexed(path).filter(|(_, writer)| *writer == Writer::Same);
        indexed.is_some_and(|(common, _)| common.content == content_of(kind))
    }

    /// Whether the file with the path of an entry has its content.
    pub(crate) fn holds(&self, entry: &Entry) -> bool {
        self.holds_at(&entry.path, entry)
    }

    pub(super) fn holds_at(&self, here: &[u8], entry: &Entry) -> bool {
        self.look(here).zip(content_of(&entry.kind)).is_some_and(|(found, (content, size))| {
            found.st_size.cast_unsigned() == size && self.content(here, &found) == Some(content)
        })
    }

    /// Notes the results of the job that are here, at the paths that the index lacks.
    pub(crate) fn note_arrived(&self, entries: &[Entry]) {
        let unknown = entries.iter().filter(|entry| self.indexed(&entry.path).is_none());
        for Entry { path, kind, .. } in unknown {
            let Some((_, size)) = content_of(kind) else { continue };
            let found = self.look(path).filter(|found| found.st_size.cast_unsigned() == size);
            let common = found.and_then(|found| self.version_at(path, &found));
            if let Some(common) = common.filter(|common| common.content == content_of(kind)) {
                self.record(path, common);
            }
        }
    }

    /// Notes that the job has newer versions of these files. The results of a job that starts with
    /// those versions may then replace the files.
    pub(crate) fn note_outdated(&self, entries: &[Entry]) {
        for entry @ Entry { path, .. } in entries {
            if self.replaces(path, entry)
                && let Some(found) = self.look(path)
                && let Some(common) = self.version_at(path, &found)
            {
                self.record(path, Common { is_outdated: true, ..common });
            }
        }
    }

    /// The file that is here, as a version of the job.
    fn version_at(&self, path: &[u8], found: &Stat) -> Option<Common> {
        let stamp = Stamp::from(found);
        Some(Common {
            job: self.guard.as_ref()?.id.clone(),
            content: Some((self.content(path, found)?, stamp.size)),
            stamp: Some(stamp.version()),
            is_outdated: false,
            is_unasked: false,
        })
    }
}
