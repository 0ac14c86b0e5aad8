//! Chooses the files that a new job fetches from the nodes of earlier jobs.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::observe::{JOBS_MAX, Lender, bytes_of};
use super::{PATH_BYTES_MAX, Resumed, Search};
use crate::api::JobStatus;
use crate::client::Error;
use crate::content::Difference;
use crate::content::checkpoint::{LARGE_FILE, LENT_FILE_MIN};
use crate::fs::kinds::is_hidden;
use crate::model::files::{Entry, ancestors};
use crate::model::text::printable_bytes;
use crate::results::index::IndexedJob;
use crate::results::lending::{Lending, Listed};
use crate::results::plan::LENT_BYTES_MAX;
use crate::results::scope::Reason;
use crate::results::wanted::DATABASES;

impl Search<'_> {
    /// Borrows the results that are not here. Returns whether there are any.
    pub(super) async fn borrow_missing(
        &self,
        lender: &Lender,
        resumed: &mut Resumed,
    ) -> Result<bool, Error> {
        let Resumed { lending, job: IndexedJob { continues, .. } } = resumed;
        let Difference { mut missing, deleted, conflict, unpulled } = lender.difference().await?;
        missing.retain(|entry| self.selection.has(&entry.path));
        let conflict = conflict.into_iter().chain(unpulled).find(|path| self.selection.has(path));
        if conflict.is_none() {
            continues.insert(lender.job.id.clone());
        }
        if let Some(path) = conflict {
            let name = printable_bytes(&path);
            let id = lender.id;
            // The job gets a hidden file only if git does not ignore it.
            self.progress.message(&match ancestors(&path).any(is_hidden) {
                true => format!("the job starts without the version of {name} from job {id}"),
                false => {
                    format!("the job starts with your {name}, and not with the version of job {id}")
                }
            });
        }
        for Entry { path, .. } in &missing {
            let Some(Some(other)) = lending.sources.get(path.as_slice()) else { continue };
            let other = other.to_string();
            if other != lender.job.id
                && !lender.indexed.continues.contains(&other)
                && continues.remove(&other)
            {
                let path = printable_bytes(path);
                let job = lender.id;
                self.progress.message(&format!(
                    "the job starts with {path} of job {job}, not of job {other}"
                ));
            }
        }

        let deleted = deleted.into_iter().filter(|path| self.selection.has(path));
        lending.sources.extend(deleted.map(|path| (path, None)));
        lender.lend(&missing, lending);
        let has_lent = !missing.is_empty();
        lender.blocking(move |destination, _| destination.note_outdated(&missing)).await?;
        Ok(has_lent)
    }

    /// Borrows the large results that are here unchanged. If that fails, they are uploaded.
    pub(super) async fn borrow_arrived(&self, lending: &mut Lending) -> Result<(), Error> {
        let mut large = self.index.larger_than(LENT_FILE_MIN);
        large.retain(|(path, _)| {
            self.selection.has(path) && !DATABASES.iter().any(|end| path.ends_with(end.as_bytes()))
        });
        let sizes = large.iter().filter_map(|(_, common)| Some(common.content?.1));
        if sizes.sum::<u64>() < LARGE_FILE || !self.may_fetch().await? {
            return Ok(());
        }

        let writers: BTreeSet<_> = large.iter().map(|(_, common)| &common.job).collect();
        let mut notice = self.notice();
        let mut bytes = 0;
        let mut path_bytes = 0;
        for indexed in self.latest_jobs(|job| writers.contains(&job.id)).into_iter().take(JOBS_MAX)
        {
            let own = large.iter().filter(|(_, common)| common.job == indexed.id);
            let own = own.map(|(path, _)| path.to_vec()).collect();
            let found =
                notice.during(|| "looking for results on nodes".into(), self.equal(&indexed, own));
            let Some((lender, mut equal)) = found.await else { continue };

            equal.retain(|entry| {
                path_bytes += entry.path.len();
                path_bytes <= PATH_BYTES_MAX / 2
            });
            if bytes > 0 && bytes + bytes_of(&equal) > LENT_BYTES_MAX {
                break;
            }
            bytes += bytes_of(&equal);
            lender.lend(&equal, lending);
        }
        Ok(())
    }

    /// Those of these files that are the same here and on the nodes of a job.
    async fn equal(
        &self,
        indexed: &IndexedJob,
        paths: Vec<Vec<u8>>,
    ) -> Option<(Lender, Vec<Entry>)> {
        let job = self.ended(&indexed.id).await.ok()??;
        if job.state == JobStatus::Lost || job.array.is_some() {
            return None;
        }
        let lender = self.list_if_up(indexed, &job).await?;
        if lender.lacks_part() {
            return None;
        }

        let equal = lender.blocking(move |destination, listing| {
            let listed = paths.iter().filter_map(|path| listing.manifest.find(path));
            listed.filter(|entry| destination.holds(entry)).cloned().collect()
        });
        let equal = equal.await.ok()?;
        Some((lender, equal))
    }
}

impl Lender {
    fn lend(&self, entries: &[Entry], lending: &mut Lending) {
        for entry in entries {
            lending.sources.insert(entry.path.to_vec(), Some(self.id));
            if entry.kind.content().is_some_and(|(_, size)| size >= LARGE_FILE) {
                lending.newest = lending.newest.max(entry.modified);
            }
        }
        if lending.listed.iter().all(|listed| listed.job != self.id) {
            let kept = self.indexed.account.kept.iter().filter(|_| self.is_excerpt);
            lending.listed.push(Listed {
                job: self.id,
                phase: self.job.state.phase(),
                results: Arc::clone(&self.listing.manifest),
                is_optional: self.is_excerpt
                    && kept.clone().all(|kept| kept.reason != Reason::TooMuch),
                only: kept.map(|kept| kept.path.to_vec()).collect(),
            });
        }
    }
}
