//! The download of results: applies the scope and the rule, flushes the files, records the account,
//! and confirms to the nodes what they may remove.

mod deletions;
mod elements;
mod plain;
mod report;

use std::fs::File;
use std::sync::Arc;

use self::deletions::{deletions, moved_out};
pub(crate) use self::report::{Received, came_first, nodes_of};
use super::account::Account;
use super::index::{IndexedJob, ResultIndex};
use super::scope::{Budget, Scope};
use crate::api::client::Client;
use crate::api::disk::Delivered;
use crate::api::{Code, JobStatus, JobView};
use crate::client::Error;
use crate::client::progress::Notice;
use crate::client::task_files::{LeftOut, TaskFiles};
use crate::content::ranks::why_all_is_missing;
use crate::content::{Destination, Guard, Selection};
use crate::fs::lane::Lane;
use crate::model::compat::features::Release;
use crate::model::compat::sentences::Sentence;
use crate::model::id::{split_element, whole_job};
use crate::model::results::{Results, Wanted};
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;

/// More bytes are not read for a listing. They may be a file with holes.
pub(super) const LISTED_BYTES_MAX: u64 = 4_000_000_000_000;

/// The results of one job on their way to its user.
pub(crate) struct Download {
    results: Results,
    /// What the submission knew about the job.
    job: Arc<IndexedJob>,
    index: Option<ResultIndex>,
    destination: Destination,
}

/// The folder from which files come, and how far its jobs are.
#[derive(Default)]
pub(crate) struct Origin {
    /// The id of the job, of the element, or of the shared path.
    pub(crate) id: String,
    /// What is added to the name of a result if that name is taken.
    pub(crate) suffix: String,
    pub(crate) attempt: u64,
    pub(crate) has_restarted: bool,
    pub(crate) is_early: bool,
    pub(crate) has_succeeded: bool,
    /// Whether a missing file may have been deleted on purpose.
    pub(crate) deletes: bool,
    /// Whether another job has failed in the same folder, and may have deleted files there.
    pub(crate) follows_failure: bool,
    /// What other folders of the job have used of its budget.
    pub(crate) spent: Budget,
    /// Whether the user has asked for the files.
    pub(crate) is_pulled: bool,
    /// Whether no file gets its name before all files have arrived.
    pub(crate) is_backup: bool,
}

/// Whether a folder has any of the files that were asked for, and those that it cannot send.
pub(crate) type Fetched = (bool, LeftOut);

impl Origin {
    /// For a job, or for an element of an array of which none has failed.
    pub(crate) fn of(job: &JobView) -> Self {
        let index = split_element(&job.id).map(|(_, index)| format!(".{index}"));
        let has_succeeded = job.state == JobStatus::Succeeded;
        Self {
            id: job.id.clone(),
            suffix: format!("job-{}{}", job.number, index.unwrap_or_default()),
            attempt: job.attempt,
            has_restarted: !job.earlier.is_empty(),
            is_early: !job.state.is_ended(),
            has_succeeded,
            deletes: (job.batch.is_none() || has_succeeded) && job.state != JobStatus::Lost,
            ..Self::default()
        }
    }
}

impl Download {
    /// Fails if the folder for the results is gone.
    pub(crate) fn new(
        results: Results,
        job: IndexedJob,
        index: Option<ResultIndex>,
    ) -> Result<Self, Error> {
        let selection = Selection::new(&results.wanted.patterns)
            .map_err(|error| Error::usage(format!("--out: {error}")))?;
        let root = File::open(&results.root).map_err(|error| {
            let root = results.root.display();
            Error::usage(match error.kind() {
                std::io::ErrorKind::NotFound => {
                    // A job that is not submitted yet has no id.
                    let id = if job.id.is_empty() { "JOB" } else { &job.id };
                    let pull = ShellCommand::new("gpuvine pull").arg(id);
                    format!("{root} was moved or deleted; run this in another directory: {pull}")
                }
                _ => format!("cannot write results to {root}: {error}"),
            })
        })?;
        let job = IndexedJob { results: Results { root: "".into(), ..results.clone() }, ..job };
        let destination = Destination::new(root.into(), selection);
        Ok(Self { results, job: job.into(), index, destination })
    }

    /// A download of the same job that knows nothing of the files which this one has brought.
    fn another(&self) -> Result<Self, Error> {
        Self::new(self.results.clone(), IndexedJob::clone(&self.job), self.index.clone())
    }

    pub(crate) fn scope(&self) -> Scope {
        self.job.scope()
    }

    /// Continues what earlier processes with this journal have begun.
    pub(crate) fn continue_with(&self, journal: File) -> Result<(), Error> {
        Ok(self.destination.continue_with(journal)?)
    }

    /// The user's directory, under the rule for the files of this origin.
    pub(crate) fn guarded(&self, origin: &Origin) -> Destination {
        self.destination.clone().guard(Guard {
            id: origin.id.clone(),
            job: self.entry(origin),
            index: self.index.clone(),
            scope: if origin.is_pulled { Scope::Named } else { self.scope() },
            spent: origin.spent,
            suffix: origin.suffix.clone(),
            attempt: origin.attempt,
            has_restarted: origin.has_restarted,
            is_early: origin.is_early,
            has_failed: !origin.is_early && !origin.has_succeeded,
            is_backup: origin.is_backup,
            is_pulled: origin.is_pulled,
        })
    }

    /// The job's entry in the index. An attached job gets its id after its download was prepared.
    fn entry(&self, origin: &Origin) -> Arc<IndexedJob> {
        if !self.job.id.is_empty() {
            return Arc::clone(&self.job);
        }
        let id = whole_job(&origin.id);
        Arc::new(IndexedJob { id: id.into(), ..IndexedJob::clone(&self.job) })
    }

    /// Lets later jobs know of a job whose files cannot be downloaded now.
    pub(crate) fn postpone(&self, job: &JobView) {
        self.index.iter().for_each(|index| index.add_if_new(&self.entry(&Origin::of(job))));
    }

    /// Gets what a job or its ended elements have written so far. `journal` lets later processes
    /// continue.
    pub(crate) async fn meanwhile(
        &self,
        job: &JobView,
        journal: Option<File>,
        home: &Client,
        notice: &mut Notice<'_>,
    ) -> Result<(), Error> {
        if job.array.is_some() {
            return Box::pin(self.elements(job, journal, home, notice)).await.map(drop);
        }
        journal.map_or(Ok(()), |journal| self.continue_with(journal))?;
        let files = TaskFiles::new(home, &job.id);
        self.fetch(&files, &Origin::of(job), Some(home)).await.map(drop)
    }

    /// Gets the results of a job that has ended.
    ///
    /// # Errors
    /// With [`Code::NoFiles`] if a later try would not help.
    pub(crate) async fn finish(
        &self,
        job: &JobView,
        journal: Option<File>,
        home: &Client,
        notice: &mut Notice<'_>,
    ) -> Result<Received, Error> {
        let received = if self.scope() == Scope::Plain {
            Box::pin(self.plain(job, home, notice)).await?
        } else if job.array.is_some() {
            Box::pin(self.elements(job, journal, home, notice)).await?
        } else {
            journal.map_or(Ok(()), |journal| self.continue_with(journal))?;
            self.task(job, &Origin::of(job), home, notice).await?
        };

        // The nodes of a job without `--out` keep its files for `--after`, and hear nothing.
        if self.scope() != Scope::Plain {
            self.flush(&received)?;
            if received.is_all && !self.job.is_of_original {
                confirm(Delivered::of(job), &received.account, home).await;
            }
        }
        if let Some(index) = &self.index
            && !received.lacks_part
        {
            index.set_account(&job.id, &received.account);
        }
        Ok(received)
    }

    /// Gets the results of an ended job or element.
    async fn task(
        &self,
        job: &JobView,
        origin: &Origin,
        home: &Client,
        notice: &mut Notice<'_>,
    ) -> Result<Received, Error> {
        let node = nodes_of(job);
        let files = TaskFiles::new(home, &job.id);
        let what = format!("getting the results from {node}");
        let fetched =
            self.fetch_telling(&files, origin, &what, notice).await.map_err(|failure| {
                if Sentence::of(&failure.error.message) == Some(Sentence::FilesRemoved) {
                    let told = format!("the results are gone: {}", failure.error.message);
                    return Error { error: Code::NoFiles.error(told), ..failure };
                }
                let told = format!("the results are still on {node}: {}", failure.error.message);
                let hint = format!("to get them: gpuvine pull {}", job.id);
                Error { error: Code::NoResults.error(told), ..failure }.hint(hint)
            })?;

        if job.gang.is_some()
            && let Some(why) = why_all_is_missing(&fetched.1)
            && home.is_any_node_away(job).await
        {
            let told = format!("not all results are here: {}", printable(why));
            let hint = format!("when all its nodes are up: gpuvine pull {}", job.id);
            return Err(Error::from(Code::NoResults.error(told)).hint(hint));
        }
        Ok(self.report(fetched, origin, job.gang.is_some()))
    }

    /// Like [`Self::fetch`] for a folder that no job changes. Tells the user `what` takes long.
    pub(crate) async fn fetch_telling(
        &self,
        files: &TaskFiles<'_>,
        origin: &Origin,
        what: &str,
        notice: &mut Notice<'_>,
    ) -> Result<Fetched, Error> {
        let fetch = Box::pin(self.fetch(files, origin, None));
        notice.during_transfer(what, self.destination.left.subscribe(), fetch).await
    }

    /// Gets what is new in a folder, and removes what the job has deleted. Otherwise a job that
    /// keeps its last three checkpoints would fill the disk with all of them. `home` is set if the
    /// folder may become that of another attempt.
    pub(crate) async fn fetch(
        &self,
        files: &TaskFiles<'_>,
        origin: &Origin,
        home: Option<&Client>,
    ) -> Result<Fetched, Error> {
        let destination = self.guarded(origin);
        let is_plain = self.scope() == Scope::Plain && !origin.is_pulled;
        let bytes_max = if is_plain { LISTED_BYTES_MAX } else { destination.size() };
        let wanted = Wanted { bytes_max, ..self.results.wanted.clone() };
        let fetched = if origin.is_early {
            Box::pin(files.get_latest(&wanted, &destination)).await?
        } else {
            files.get(&wanted, &destination).await?
        };

        let mut deleted = deletions(&destination, origin, &fetched);
        if origin.is_early && !deleted.is_empty() {
            // The job may just have been renaming them, or may have started again without them.
            let again = Box::pin(files.get_latest(&wanted, &destination)).await?;
            deleted = &deleted & &deletions(&destination, origin, &again);
            if let Some(home) = home
                && home.job(&origin.id).await?.attempt != origin.attempt
            {
                deleted.clear();
            }
        }
        if self.scope() == Scope::Named && !origin.is_early && !origin.is_pulled {
            deleted = &deleted - &moved_out(&deleted, files, &wanted, &destination).await;
        }
        if !deleted.is_empty() {
            Lane::new(1).run(move || destination.remove_all(&deleted)).await?;
        }
        Ok(fetched)
    }

    /// Returns when the results that have arrived are on disk.
    pub(crate) fn flush(&self, received: &Received) -> Result<(), Error> {
        if !received.has_some {
            return Ok(());
        }
        self.destination.sync().map_err(|error| {
            let root = self.results.root.display();
            Code::NoResults.error(format!("cannot write results to {root}: {error}")).into()
        })
    }
}

/// Tells nodes that the user has their results, except for those that the account lists as kept.
async fn confirm(delivered: Option<Delivered>, account: &Account, client: &Client) {
    let has_kept = !account.kept.is_empty();
    // An earlier version would count the kept files as delivered, too.
    if let Some(delivered) = delivered
        && (!has_kept || client.has_only(Release::V0_5).await.unwrap_or(false))
    {
        client.confirm(&Delivered { has_kept, ..delivered }).await;
    }
}
