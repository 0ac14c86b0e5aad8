//! Decides what a new job does about an earlier job whose results have not arrived: it waits for
//! their download, downloads them, borrows them from their nodes, or is refused.

use std::collections::BTreeSet;

use super::{JOBS_MAX, LISTED_BYTES_MAX, Lender, Search, bytes_of, not_here, out_paths};
use crate::api::client::{FOUND_WITHIN, Presence};
use crate::api::{Code, DeliveryState, JobStatus, JobView};
use crate::client::Error;
use crate::client::progress::{TRY_AGAIN, size};
use crate::client::results::nodes_of;
use crate::client::submit::Sender;
use crate::client::task_files::Refused;
use crate::clock;
use crate::content::checkpoint::LARGE_FILE;
use crate::content::index::IndexedJob;
use crate::model::compat::sentences::Sentence;
use crate::model::files::is_in_or_at;
use crate::model::text::printable;
use crate::model::time::Duration;
use crate::runtime::is_running;

/// A small download that is under way gets so long to finish. The new job then needs no other node.
const FINISHED_WITHIN: Duration = Duration::from_secs(2);

/// How long the download of another `gpuvine run` is waited for. That command may be suspended.
const ATTACHED_WITHIN: Duration = Duration::from_mins(1);

const REMOVED: &str = "they have not all arrived, and its node has removed them";

impl Search<'_> {
    /// The jobs whose results may be only on their nodes, the latest first.
    pub(super) async fn open_jobs(&self) -> Result<Vec<IndexedJob>, Error> {
        let is_open = |job: &IndexedJob| !job.has_arrived && !job.is_given_up;
        let jobs = self.latest_jobs(|job| is_open(job) || job.is_fresh);
        // A sweep that waits in the queue must not hide the job before it.
        let mut unended = BTreeSet::new();
        if jobs.iter().filter(|job| is_open(job)).count() > JOBS_MAX {
            let listed = self.user.client.until_answered(async |client| client.jobs(false).await);
            let listed = listed.await?.into_iter().filter(|job| !job.state.is_ended());
            unended.extend(listed.map(|job| job.id));
        }

        let mut open = Vec::new();
        for (position, job) in jobs.iter().enumerate() {
            if !is_open(job)
                || unended.contains(&job.id)
                || self.is_discarded(job, &jobs[..position]).await?
            {
                continue;
            }
            if open.len() == JOBS_MAX {
                self.user.progress.message(&format!(
                    "the job starts without the results of job {} and older jobs, which have not \
                     arrived yet",
                    job.id
                ));
                break;
            }
            open.push(job.clone());
        }
        Ok(open)
    }

    /// Whether one of the `later` jobs has begun all `--out` paths of a job anew.
    async fn is_discarded(&self, job: &IndexedJob, later: &[IndexedJob]) -> Result<bool, Error> {
        for fresh in later.iter().filter(|later| later.is_fresh) {
            let is_covered = |path| out_paths(fresh).any(|anew| is_in_or_at(path, anew));
            if out_paths(job).all(is_covered)
                && self.ended(&fresh.id).await?.is_none_or(|fresh| fresh.node.is_some())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the job if the new job has to get its results from its nodes.
    pub(super) async fn download_or_borrow(
        &self,
        indexed: &IndexedJob,
    ) -> Result<Option<Lender>, Error> {
        let what = format!("getting the results of job {}", indexed.id);
        let mut notice = self.notice();
        let Some(mut job) = notice.during(|| what.clone(), self.unarrived(indexed)).await? else {
            return Ok(None);
        };
        let listed = tokio::select! {
            listed = notice.during(|| what.clone(), self.list(indexed, job.clone())) => listed,
            () = self.until_away(&job) => {
                return self.do_without(&job.id, &not_up(&job)).map(|()| None);
            }
        };
        let missing = match &listed {
            Ok(Ok(lender)) if !lender.lacks_part() => lender.difference().await?.missing,
            _ => Vec::new(),
        };
        let is_small = bytes_of(&missing) < LARGE_FILE;
        if is_small && notice.during(|| what, self.arrives_soon(indexed, &mut job)).await? {
            self.index.give_up(&job.id);
            return Ok(None);
        }

        let lender = match listed {
            Ok(Ok(lender)) => lender,
            Ok(Err(Refused(why))) => return self.on_refusal(&job, &why).map(|()| None),
            Err(error) if error.error.is(Code::NoFiles) => return Ok(None),
            Err(error) => return self.do_without(&job.id, &error.error.message).map(|()| None),
        };
        if lender.lacks_part() {
            let mut tasks = job.gang.iter().flat_map(|gang| &gang.tasks);
            if job.state != JobStatus::Lost && tasks.all(|task| task.state != JobStatus::Lost) {
                return self.do_without(&job.id, "not all its nodes answer").map(|()| None);
            }
            // A lost task has left whole files, too.
            self.download(&lender).await?;
            self.index.give_up(&job.id);
            return Ok(None);
        }

        let may_borrow = self.may_borrow().await?;
        let is_abandoned = job.results.as_ref().is_none_or(DeliveryState::is_final)
            && !is_downloading(indexed, &job);
        if is_abandoned && (is_small || !may_borrow) {
            match self.download(&lender).await {
                Err(error) if may_borrow => tracing::debug!(?error, "cannot download results"),
                done => return done.map(|()| None),
            }
        }
        if !may_borrow && missing.iter().any(|entry| self.selection.has(&entry.path)) {
            return self.do_without(&job.id, "their download is not finished").map(|()| None);
        }
        Ok(may_borrow.then_some(lender))
    }

    /// An ended job whose results have not arrived. If they cannot be borrowed, this waits for
    /// their download.
    async fn unarrived(&self, indexed: &IndexedJob) -> Result<Option<JobView>, Error> {
        let asked = clock::now();
        loop {
            let Some(job) = self.ended(&indexed.id).await? else { return Ok(None) };
            let waited = clock::now().since(asked);

            if self.is_settled(&job).await? {
                self.index.give_up(&job.id);
                return Ok(None);
            }
            if job.files_removed.is_some() {
                self.give_up(&job, REMOVED);
                return Ok(None);
            }

            if self.user.client.is_any_node_away(&job).await || !self.is_node_up(&job).await? {
                // This machine has had the results of a lost job until its node went off.
                if job.state == JobStatus::Lost && !has_rebooted(indexed) {
                    self.user.progress.message(&format!(
                        "the job starts with the files that are here; job {} was lost on {}, which \
                         may have newer ones",
                        job.id,
                        nodes_of(&job)
                    ));
                    self.index.give_up(&job.id);
                    return Ok(None);
                }
                if waited >= FOUND_WITHIN {
                    return self.do_without(&job.id, &not_up(&job)).map(|()| None);
                }
            } else if !is_downloading(indexed, &job)
                || waited >= ATTACHED_WITHIN && indexed.downloader.is_some()
                || self.may_borrow().await?
            {
                return Ok(Some(job));
            }
            tokio::time::sleep(TRY_AGAIN).await;
        }
    }

    /// Waits a moment for a download that is under way, and keeps the state of its job current.
    /// Returns whether the results have arrived.
    async fn arrives_soon(&self, indexed: &IndexedJob, job: &mut JobView) -> Result<bool, Error> {
        let until = clock::now() + FINISHED_WITHIN;
        while !self.is_settled(job).await? {
            if !is_downloading(indexed, job) || clock::now() >= until {
                return Ok(false);
            }
            tokio::time::sleep(TRY_AGAIN).await;
            if let Some(current) = self.job(&job.id).await? {
                *job = current;
            }
        }
        Ok(true)
    }

    /// Returns when a node of a job has been away for longer than the restart of a daemon takes.
    async fn until_away(&self, job: &JobView) {
        let mut last_seen = clock::now();
        while clock::now().since(last_seen) < FOUND_WITHIN {
            tokio::time::sleep(TRY_AGAIN).await;
            if !self.user.client.is_any_node_away(job).await {
                last_seen = clock::now();
            }
        }
    }

    /// Whether an ended job has no results that could still come.
    async fn is_settled(&self, job: &JobView) -> Result<bool, Error> {
        let Some(node) = &job.node else { return Ok(true) };
        let is_delivered = match &job.results {
            // One of its nodes may not have answered.
            Some(DeliveryState::Partial(_)) if job.gang.is_some() => false,
            state => state.as_ref().is_some_and(DeliveryState::is_final),
        };
        Ok(is_delivered
            || self.index.has_arrived(&job.id) == Some(true)
            || self.user.client.presence(node).await? == Some(Presence::Gone))
    }

    /// False also while this machine has not heard of the job's first node.
    pub(super) async fn is_node_up(&self, job: &JobView) -> Result<bool, Error> {
        let node = job.node.as_deref().unwrap_or_default();
        Ok(self.user.client.presence(node).await? == Some(Presence::Up))
    }

    /// Lets the new job start only if neither waiting nor `pull` could bring the results.
    fn on_refusal(&self, job: &JobView, why: &str) -> Result<(), Error> {
        match Sentence::of(why) {
            Some(Sentence::FilesRemoved) => self.give_up(job, REMOVED),
            Some(Sentence::NoRecord) => self.give_up(job, &printable(why)),
            Some(Sentence::TooLarge) => {
                self.give_up(job, &format!("they have more than {}", size(LISTED_BYTES_MAX)));
            }
            _ => return self.do_without(&job.id, &printable(why)),
        }
        Ok(())
    }

    fn give_up(&self, job: &JobView, why: &str) {
        let warning = format!("the job starts without the results of job {}: {why}", job.id);
        self.user.progress.message(&warning);
        self.index.give_up(&job.id);
    }

    /// Refuses the new job, unless its user chooses the older files.
    pub(super) fn do_without(&self, job: &str, why: &str) -> Result<(), Error> {
        let refusal = not_here(job, why);
        let question = format!("{}; start with the files that are here?", refusal.error.message);
        if !self.user.progress.can_ask() || !self.user.progress.confirm(&question)? {
            return Err(refusal.hint("to start with the files that are here, submit in a terminal"));
        }
        self.index.give_up(job);
        Ok(())
    }

    async fn download(&self, Lender { job, arriving, .. }: &Lender) -> Result<(), Error> {
        let Sender { client, progress, quiet } = self.user;
        let received = Box::pin(arriving.receive(job, client, &mut self.notice())).await?;
        arriving.sync()?;
        if received.is_all {
            client.confirm_job(job, false).await;
        }

        let summary = (!quiet && received.receipt.files > 0).then_some(&received.summary);
        for line in summary.into_iter().chain(&received.notes) {
            progress.message(&format!("the results of job {} came first: {line}", job.id));
        }
        Ok(())
    }
}

fn not_up(job: &JobView) -> String {
    match job.gang {
        Some(_) => format!("one of {} is not up", nodes_of(job)),
        None => format!("{} is not up", nodes_of(job)),
    }
}

/// Whether the job is attached, and this machine has started again since its submission.
pub(super) fn has_rebooted(indexed: &IndexedJob) -> bool {
    indexed.downloader.as_ref().is_some_and(|(boot, _)| *boot != clock::boot())
}

/// Whether the daemon or a `gpuvine run` is getting the results of a job.
fn is_downloading(indexed: &IndexedJob, job: &JobView) -> bool {
    let Some((_, process)) = &indexed.downloader else {
        return job.results == Some(DeliveryState::Coming);
    };
    !has_rebooted(indexed) && is_running(*process)
}
