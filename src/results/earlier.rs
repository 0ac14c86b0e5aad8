//! Lets a new job start with the latest results of the ended jobs of its project: observes those
//! jobs, and carries out the plan (`plan.rs`).

mod borrow;
mod discover;
mod lacking;
mod observe;
mod original;
pub(crate) mod recent;
mod restore;

use std::path::PathBuf;

use futures::future::try_join_all;

use self::observe::{KEEPING_CODE_MAX, Lender, Watched};
use super::download::{came_first, nodes_of};
use super::index::{IndexedJob, ResultIndex};
use super::indexes::index_of;
use super::lending::Lending;
use super::plan::{Action, plan};
use super::scope::Scope;
use crate::api::client::Client;
use crate::api::{Code, JobStatus, JobView, Results, Submit};
use crate::client::Error;
use crate::client::progress::{Notice, Progress, Question};
use crate::client::project::upload::Sent;
use crate::client::start_files::StartFiles;
use crate::clock;
use crate::clock::TRY_AGAIN;
use crate::content::Selection;
use crate::model::compat::features::Release;
use crate::model::pipeline::Lent;
use crate::model::time::WallTime;

/// Most bytes of the lent paths, which are a part of the job's record.
const PATH_BYTES_MAX: usize = 24_000;

/// What the ended jobs of a project mean for a new job.
#[derive(Default)]
pub(crate) struct Resumed {
    pub(crate) lending: Lending,
    /// The new job, as far as it is known.
    job: IndexedJob,
}

/// The entry of a new job in the index of its project.
pub(crate) struct Expected {
    pub(crate) index: ResultIndex,
    pub(crate) job: Box<IndexedJob>,
}

/// The earlier jobs of one project, seen from a new job with results.
struct Search<'a> {
    client: &'a Client,
    progress: &'a dyn Progress,
    quiet: bool,
    start: &'a StartFiles,
    root: PathBuf,
    index: ResultIndex,
    /// The `--out` paths of the new job.
    selection: Selection,
}

impl Expected {
    pub(crate) fn new(results: &Results, job: IndexedJob, submit: &mut Submit) -> Self {
        let index = index_of(&results.root);
        if submit.detached {
            submit.details.result_index = index.path().to_str().map(Box::from);
        }
        let job = IndexedJob {
            results: Results { root: PathBuf::new(), ..results.clone() },
            submitted: clock::wall(),
            is_given_up: submit.files.is_none(),
            downloader: (!submit.detached).then(|| (clock::boot(), std::process::id())),
            ..job
        };
        Self { index, job: job.into() }
    }

    pub(crate) fn save(&self, job: &JobView, progress: &dyn Progress) {
        let is_plain = self.job.scope() == Scope::Plain;
        // Its download adds such a job, if the job has written anything.
        if is_plain && !job.detached {
            return;
        }
        let saved = self.index.add_job(IndexedJob { id: job.id.clone(), ..*self.job.clone() });
        if let Err(error) = saved
            && !is_plain
        {
            progress.message(&format!(
                "cannot write {}: {error}; before the next job, wait for the results of job {}",
                self.index.path().display(),
                job.id
            ));
        }
    }
}

impl Resumed {
    pub(crate) async fn find(
        start: &StartFiles,
        client: &Client,
        progress: &dyn Progress,
        quiet: bool,
    ) -> Result<Self, Error> {
        let mut resumed = Self::default();
        let Some(results) = start.results() else { return Ok(resumed) };
        resumed.job.is_inferred = start.infers_results();
        resumed.job.is_fresh = start.earlier().is_some_and(|earlier| earlier.bytes_max.is_none());
        if resumed.job.is_fresh || start.project().is_none() {
            return Ok(resumed);
        }

        let search = Search {
            client,
            progress,
            quiet,
            start,
            root: results.root.clone(),
            index: index_of(&results.root),
            selection: Selection::new(&results.wanted.patterns).map_err(std::io::Error::other)?,
        };
        Box::pin(search.discover()).await;
        search.tell_missed();
        Box::pin(search.tell_lacking_of_unindexed()).await;
        let mut lenders = Vec::new();
        for (watched, action) in Box::pin(search.plan()).await?.into_iter().rev() {
            resumed.job.follows.extend(watched.has_ended().then(|| watched.indexed.id.clone()));
            lenders.extend(Box::pin(search.carry_out(watched, action)).await?);
        }

        Box::pin(search.borrow_arrived(&mut resumed.lending)).await?;
        let mut needed = Vec::new();
        for lender in &lenders {
            if search.borrow_missing(lender, &mut resumed).await? {
                needed.push(lender);
            }
        }
        Box::pin(search.tell_lacking(&lenders)).await;
        if !quiet && let Some((last, earlier)) = needed.split_last() {
            let more = if earlier.is_empty() { "" } else { ", and with those of earlier jobs" };
            progress.message(&format!(
                "the job starts with the results of job {} from {}{more}",
                last.id,
                nodes_of(&last.job)
            ));
        }
        Ok(resumed)
    }

    /// Names the lent files in the submission of a job that has these results and files.
    pub(crate) async fn finish(
        mut self,
        submit: &mut Submit,
        results: &Results,
        sent: &Sent,
        client: &Client,
        progress: &dyn Progress,
    ) -> Result<Expected, Error> {
        let mut lent = self.lending.plan(&sent.manifest, &sent.results.excluded);
        let is_too_long = |lent: &Lent| path_bytes(lent) > PATH_BYTES_MAX / KEEPING_CODE_MAX / 2;
        for Lent { job, .. } in lent
            .extract_if(.., |listed| self.lending.is_optional(listed.job) && is_too_long(listed))
        {
            progress.message(&format!(
                "the job starts without the files that job {job} has left on its node: they are too \
                 many to pass on; to get them: gpuvine pull {job}"
            ));
        }
        if let Some(most) = lent.iter().max_by_key(|lent| lent.paths.len()) {
            if lent.iter().map(path_bytes).sum::<usize>() > PATH_BYTES_MAX {
                return Err(not_here(&most.job.to_string(), "they are too many to pass on"));
            }
            let pipeline = submit.details.pipeline.get_or_insert_default();
            pipeline.root = results.root.to_string_lossy().into_owned();
            pipeline.lent = lent;
        }

        if !sent.manifest.entries.is_empty() && !client.has_only(Release::V0_2).await? {
            let selection =
                Selection::new(&results.wanted.patterns).map_err(std::io::Error::other)?;
            let named = sent.manifest.entries.iter().filter(|entry| selection.has(&entry.path));
            let given =
                named.filter_map(|entry| Some((entry.path.clone(), entry.kind.content()?.0)));
            self.job.given = given.collect();
        }
        if let Some(pipeline) =
            submit.details.pipeline.as_ref().filter(|pipeline| pipeline.has_foreign)
        {
            // The versions in between go to another machine, and never arrive here.
            let named = pipeline.stages.iter().filter(|stage| stage.is_named);
            self.job.continues.extend(named.map(|stage| stage.id.to_string()));
        }
        submit.details.infers_results = self.job.is_inferred;
        Ok(Expected::new(results, self.job, submit))
    }
}

impl Search<'_> {
    fn notice(&self) -> Notice<'_> {
        Notice::new(self.progress, self.quiet)
    }

    /// The jobs of this project that were submitted since a time.
    fn jobs_since(&self, time: WallTime) -> Vec<IndexedJob> {
        let mut jobs = self.index.jobs();
        jobs.retain(|job| job.submitted >= time);
        jobs
    }

    /// Observes the open jobs until the plan waits for none of them. The latest job comes first.
    async fn plan(&self) -> Result<Vec<(Watched, Action)>, Error> {
        let mut jobs = self.open_jobs().await?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        let may_fetch = self.may_fetch().await?;
        let mut actions = vec![Action::Wait; jobs.len()];
        let mut notice = self.notice();
        let mut pause = std::time::Duration::ZERO;
        while let Some(first) = actions.iter().position(|action| *action == Action::Wait) {
            let what = format!("getting the results of job {}", jobs[first].indexed.id);
            let waiting = jobs.iter_mut().zip(&actions).filter(|pair| *pair.1 == Action::Wait);
            let observe = async {
                tokio::time::sleep(std::mem::replace(&mut pause, TRY_AGAIN)).await;
                try_join_all(waiting.map(|(job, _)| self.observe(job))).await
            };
            notice.during(|| what, observe).await?;
            actions =
                plan(&jobs.iter().map(|job| job.facts.clone()).collect::<Vec<_>>(), may_fetch);
        }
        Ok(jobs.into_iter().zip(actions).collect())
    }

    /// A shared path begins with the files of this machine, and earlier versions ignore lent files.
    async fn may_fetch(&self) -> Result<bool, Error> {
        Ok(self.start.shared().is_empty()
            && self.root.to_str().is_some()
            && self.client.has_only(Release::V0_4).await?)
    }

    /// Returns the job if the new job fetches its results from its nodes.
    async fn carry_out(&self, watched: Watched, action: Action) -> Result<Option<Lender>, Error> {
        let id = &watched.indexed.id;
        tracing::debug!(job = id, facts = ?watched.facts, ?action, "planned for an earlier job");
        let is_lost = watched.job.as_ref().is_some_and(|job| job.state == JobStatus::Lost);
        let has_own_message = matches!(
            action,
            Action::StartWithout { .. } | Action::StartWithoutKept | Action::Refuse(_)
        );
        if is_lost && !has_own_message {
            self.progress.message(&format!(
                "job {id} was lost, so the new job may start without the files that job {id} wrote \
                 last; to see them: gpuvine ls {id}"
            ));
        }
        match action {
            Action::Upload if watched.is_settled() => self.index.give_up(id),
            Action::Upload | Action::Wait => {}
            Action::Fetch => return Ok(watched.lender),
            Action::DownloadFirst => return self.download_first(watched).await,
            Action::StartWithout { is_final: false, .. } | Action::StartWithoutKept
                if self.start.inherits_all_files_of(id) => {}
            Action::StartWithoutKept => Box::pin(self.tell_kept(&watched.indexed)).await,
            Action::StartWithout { why, is_final } => {
                self.progress
                    .message(&format!("the job starts without the results of job {id}: {why}"));
                if is_final {
                    self.index.give_up(id);
                }
            }
            Action::Refuse(why) => {
                let refusal = not_here(id, &why);
                let question =
                    format!("{}; start with the files that are here?", refusal.error.message);
                if self.progress.ask(&Question::required(question)) != Some(true) {
                    let how = "to start with the files that are here, submit in a terminal";
                    return Err(refusal.hint(how));
                }
                self.index.give_up(id);
            }
        }
        Ok(None)
    }

    /// Returns the job if its nodes still have files for the new job.
    async fn download_first(&self, watched: Watched) -> Result<Option<Lender>, Error> {
        let Some(job) = &watched.job else { return Ok(None) };
        let lender = watched.lender.filter(|lender| !lender.lacks_part());
        let lender = if self.may_fetch().await? { lender } else { None };
        let (home, _) = self.client.find(&job.id).await?;
        let download = self.download_of(&watched.indexed)?;
        let received = match Box::pin(download.finish(job, None, &home, &mut self.notice())).await {
            Err(error) if lender.is_some() => {
                tracing::debug!(?error, "cannot download results");
                return Ok(lender);
            }
            received => received?,
        };

        let summary =
            download.summary(&received).filter(|_| !self.quiet && received.receipt.files > 0);
        for line in summary.into_iter().chain(received.warnings(&job.id)) {
            self.progress.message(&(came_first(&job.id) + &line));
        }
        if received.lacks_part {
            self.index.give_up(&job.id);
        }
        Ok(if received.account.kept.is_empty() { None } else { lender })
    }
}

fn path_bytes(lent: &Lent) -> usize {
    lent.paths.iter().map(|path| path.len()).sum()
}

fn not_here(job: &str, why: &str) -> Error {
    let message = format!("the latest results of job {job} are not here: {why}");
    Error::from(Code::NoResults.error(message)).hint(format!("to get them: gpuvine pull {job}"))
}
