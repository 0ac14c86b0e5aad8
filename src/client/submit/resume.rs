//! Lets a new job start with the latest results of the ended jobs of its project.
//!
//! Results that have not arrived are downloaded first if they are small. Large results go from node
//! to node, whether or not this machine has them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::process::{Pid, test_kill_process};

use super::Sender;
use crate::api::client::{ClientError, Presence};
use crate::api::{Code, DeliveryState, JobStatus, JobView, Results, Submit};
use crate::client::Error;
use crate::client::progress::{Notice, TRY_AGAIN};
use crate::client::project::upload::Sent;
use crate::client::results::lending::Lending;
use crate::client::results::{Arriving, DATABASES, index_of, nodes_of};
use crate::client::start_files::StartFiles;
use crate::client::task_files::{Refused, TaskFiles};
use crate::content::checkpoint::LARGE_FILE;
use crate::content::index::{IndexedJob, ResultIndex};
use crate::content::{Destination, Difference, Listing, Selection};
use crate::model::compat::features::Release;
use crate::model::compat::sentences::Sentence;
use crate::model::files::Entry;
use crate::model::id::JobId;
use crate::model::results::{Wanted, literal};
use crate::model::text::{printable, printable_bytes};
use crate::model::time::Duration;
use crate::{clock, spawn};

/// So many of the latest jobs are looked at.
const JOBS_MAX: usize = 16;

/// A download that is under way gets so long to finish. A short one then needs no other node.
const FINISHED_WITHIN: Duration = Duration::from_secs(2);

/// How long a machine that has just woken up may take to find a node.
const FOUND_WITHIN: Duration = Duration::from_secs(10);

/// Of the results that are here, smaller files are uploaded.
const LENT_FILE_MIN: u64 = 500_000;

/// Each job copies all that it starts with, so older jobs lend nothing beyond so many bytes.
const LENT_BYTES_MAX: u64 = 50_000_000_000;

/// More bytes are not read for a listing. They may be a file with holes.
const LISTED_BYTES_MAX: u64 = 4_000_000_000_000;

/// Most bytes of the lent paths, which are a part of the job's record.
const PATH_BYTES_MAX: usize = 24_000;

/// What the ended jobs of a project mean for a new job.
#[derive(Default)]
pub(super) struct Resumed {
    pub(super) lending: Lending,
    /// Set if the job has results.
    index: Option<ResultIndex>,
    is_fresh: bool,
    continues: BTreeSet<String>,
}

/// The entry of a new job in the index of its project.
pub(crate) struct Expected {
    pub(crate) index: ResultIndex,
    job: Box<IndexedJob>,
}

impl Expected {
    pub(crate) fn save(&self, job: &JobView) {
        // Each element of an array has results of its own.
        if job.array.is_none() {
            self.index.add_job(IndexedJob { id: job.id.clone(), ..*self.job.clone() });
        }
    }
}

struct Search<'a> {
    user: Sender<'a>,
    start: &'a StartFiles,
    root: PathBuf,
    index: ResultIndex,
    /// The `--out` paths of the new job.
    selection: Selection,
}

/// An ended job whose nodes have answered.
struct Lender {
    id: JobId,
    job: JobView,
    arriving: Arriving,
    listing: Arc<Listing>,
    /// See [`IndexedJob::continues`].
    continues: BTreeSet<String>,
}

impl Resumed {
    pub(super) async fn find(start: &StartFiles, user: Sender<'_>) -> Result<Self, Error> {
        let Some(results) = start.results() else {
            return Ok(Self::default());
        };
        let index = index_of(&results.root);
        let mut resumed = Self { index: Some(index.clone()), ..Self::default() };
        resumed.is_fresh = start.earlier().is_some_and(|earlier| earlier.bytes_max.is_none());
        if resumed.is_fresh || start.project().is_none() {
            return Ok(resumed);
        }

        let selection = Selection::new(&results.wanted.patterns).map_err(std::io::Error::other)?;
        let search = Search { user, start, root: results.root.clone(), index, selection };
        let mut lenders = Vec::new();
        let is_open = |job: &IndexedJob| !job.has_arrived && !job.is_given_up;
        let jobs = search.latest_jobs(|job| is_open(job) || job.is_fresh);
        let since_fresh = jobs.split_inclusive(|job| job.is_fresh).next().unwrap_or_default();
        for job in since_fresh.iter().rev().filter(|job| is_open(job)) {
            lenders.extend(Box::pin(search.download_or_borrow(job)).await?);
        }
        Box::pin(search.borrow_arrived(&mut resumed.lending)).await?;
        for lender in lenders {
            search.borrow_missing(&lender, &mut resumed).await?;
        }
        Ok(resumed)
    }

    /// Names the lent files in the submission of a job that has these results and files.
    pub(super) fn finish(
        &self,
        submit: &mut Submit,
        results: Option<&Results>,
        sent: &Sent,
    ) -> Result<Option<Expected>, Error> {
        let Some((index, results)) = self.index.clone().zip(results) else { return Ok(None) };
        let lent = self.lending.plan(&sent.manifest, &sent.results.excluded);
        if let Some(most) = lent.iter().max_by_key(|lent| lent.paths.len()) {
            let paths = lent.iter().flat_map(|lent| &lent.paths);
            if paths.map(|path| path.len()).sum::<usize>() > PATH_BYTES_MAX {
                return Err(not_here(&most.job.to_string(), "they are too many to pass on"));
            }
            let pipeline = submit.details.pipeline.get_or_insert_default();
            pipeline.root = results.root.to_string_lossy().into_owned();
            pipeline.lent = lent;
        }

        if submit.detached {
            submit.details.result_index = index.path().to_str().map(Box::from);
        }
        let job = Box::new(IndexedJob {
            results: Results { root: PathBuf::new(), ..results.clone() },
            continues: self.continues.clone(),
            is_fresh: self.is_fresh,
            is_given_up: submit.files.is_none(),
            downloader: (!submit.detached).then(|| (clock::boot(), std::process::id())),
            ..IndexedJob::default()
        });
        Ok(Some(Expected { index, job }))
    }
}

impl Search<'_> {
    fn notice(&self) -> Notice<'_> {
        Notice::new(self.user.progress, self.user.quiet)
    }

    /// Some of the jobs that write into the new job's `--out` paths, the latest first.
    fn latest_jobs(&self, is_meant: impl Fn(&IndexedJob) -> bool) -> Vec<IndexedJob> {
        let jobs = self.index.jobs().into_iter().rev().filter(|job| {
            let mut paths = job.results.wanted.patterns.iter().take(job.results.named.len());
            is_meant(job)
                && !self.start.inherits_from_node(&job.id)
                && paths.any(|pattern| self.selection.reaches(literal(pattern).as_bytes()))
        });
        jobs.take(JOBS_MAX).collect()
    }

    /// `None` if the job has not ended, or is unknown to this daemon.
    async fn ended(&self, id: &str) -> Result<Option<JobView>, Error> {
        match self.user.client.until_answered(async |client| client.job(id).await).await {
            Ok(job) => Ok(Some(job).filter(|job| job.state.is_ended())),
            Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// An ended job whose results have not arrived, also after a short wait for their download.
    async fn unarrived(&self, indexed: &IndexedJob) -> Result<Option<JobView>, Error> {
        let asked = clock::now();
        while let Some(job) = self.ended(&indexed.id).await? {
            let presence = match &job.node {
                Some(node) if job.state != JobStatus::Lost => {
                    self.user.client.presence(node).await?
                }
                _ => Some(Presence::Gone),
            };
            if presence == Some(Presence::Gone)
                || job.results.as_ref().is_some_and(DeliveryState::is_final)
                || job.files_removed.is_some()
                || self.index.has_arrived(&job.id) == Some(true)
            {
                break;
            }

            let waited = clock::now().since(asked);
            if presence != Some(Presence::Up) {
                if waited >= FOUND_WITHIN {
                    self.do_without(&job, &format!("{} is not up", nodes_of(&job)))?;
                    break;
                }
            } else if !is_downloading(indexed, &job)
                || waited >= FINISHED_WITHIN && self.may_borrow().await?
            {
                return Ok(Some(job));
            }
            tokio::time::sleep(TRY_AGAIN).await;
        }
        Ok(None)
    }

    /// Refuses the new job, unless its user chooses the older files.
    fn do_without(&self, job: &JobView, why: &str) -> Result<(), Error> {
        let refusal = not_here(&job.id, why);
        let question = format!("{}; start with the files that are here?", refusal.error.message);
        if !self.user.progress.can_ask() || !self.user.progress.confirm(&question)? {
            return Err(refusal.hint("to start with the files that are here, submit in a terminal"));
        }
        self.index.give_up(&job.id);
        Ok(())
    }

    /// The refusal of a single node is final. One of several nodes may only be off.
    fn on_refusal(&self, job: &JobView, why: &str) -> Result<(), Error> {
        if Sentence::of(why) != Some(Sentence::FilesRemoved) {
            let why = printable(why);
            if job.gang.is_some() {
                return self.do_without(job, &why);
            }
            let warning = format!("the job starts without the results of job {}: {why}", job.id);
            self.user.progress.message(&warning);
        }
        self.index.give_up(&job.id);
        Ok(())
    }

    /// Returns the job if the new job has to get its results from its nodes.
    async fn download_or_borrow(&self, indexed: &IndexedJob) -> Result<Option<Lender>, Error> {
        let what = format!("getting the results of job {}", indexed.id);
        let mut notice = self.notice();
        let Some(job) = notice.during(|| what.clone(), self.unarrived(indexed)).await? else {
            return Ok(None);
        };
        let lender = match notice.during(|| what, self.list(indexed, job.clone())).await {
            Ok(Ok(lender)) => lender,
            Ok(Err(Refused(why))) => return self.on_refusal(&job, &why).map(|()| None),
            Err(error) if error.error.is(Code::NoFiles) => return Ok(None),
            Err(error) => return self.do_without(&job, &error.error.message).map(|()| None),
        };

        let missing = lender.difference().await?.missing;
        let may_borrow = self.may_borrow().await?;
        let is_abandoned = job.results.is_none() && !is_downloading(indexed, &job);
        if is_abandoned && (bytes_of(&missing) < LARGE_FILE || !may_borrow) {
            match self.download(&lender).await {
                Err(error) if may_borrow => tracing::debug!(?error, "cannot download results"),
                done => return done.map(|()| None),
            }
        }
        if !may_borrow && missing.iter().any(|entry| self.selection.has(&entry.path)) {
            return self.do_without(&job, "their download is not finished").map(|()| None);
        }
        Ok(may_borrow.then_some(lender))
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

    async fn list(
        &self,
        indexed: &IndexedJob,
        job: JobView,
    ) -> Result<Result<Lender, Refused>, Error> {
        let (home, _) = self.user.client.find(&job.id).await?;
        let wanted = Wanted { bytes_max: LISTED_BYTES_MAX, ..indexed.results.wanted.clone() };
        let listing = match TaskFiles::new(&home, &job.id).listing(&wanted).await? {
            Ok(listing) => Arc::new(listing),
            Err(why) => return Ok(Err(why)),
        };
        if let Some((_, why)) = listing.left_out.iter().find(|(path, _)| path.is_empty()) {
            return Ok(Err(Refused(why.clone())));
        }

        let results = Results { root: self.root.clone(), ..indexed.results.clone() };
        let arriving = Arriving::new(results, Some(self.index.clone()))?;
        let id = indexed.id.parse().map_err(std::io::Error::other)?;
        Ok(Ok(Lender { id, job, arriving, listing, continues: indexed.continues.clone() }))
    }

    /// A shared path begins with the files of this machine, and earlier versions ignore lent files.
    async fn may_borrow(&self) -> Result<bool, Error> {
        Ok(self.start.shared().is_empty()
            && self.root.to_str().is_some()
            && self.user.client.has_only(Release::V0_4).await?)
    }

    /// Borrows the results that a download would bring.
    async fn borrow_missing(&self, lender: &Lender, resumed: &mut Resumed) -> Result<(), Error> {
        let Resumed { lending, continues, .. } = resumed;
        let Sender { progress, quiet, .. } = self.user;
        let Difference { mut missing, deleted, conflict } = lender.difference().await?;
        missing.retain(|entry| self.selection.has(&entry.path));
        if let Some(path) = conflict.filter(|path| self.selection.has(path)) {
            progress.message(&format!(
                "the job starts with your {}, and not with the version of job {}",
                printable_bytes(&path),
                lender.id
            ));
        } else {
            continues.insert(lender.job.id.clone());
        }
        for Entry { path, .. } in &missing {
            let Some(Some(other)) = lending.sources.get(path.as_slice()) else { continue };
            let other = other.to_string();
            if other != lender.job.id
                && !lender.continues.contains(&other)
                && continues.remove(&other)
            {
                let path = printable_bytes(path);
                let job = lender.id;
                progress.message(&format!(
                    "the job starts with {path} of job {job}, not of job {other}"
                ));
            }
        }
        if !quiet && !missing.is_empty() {
            let nodes = nodes_of(&lender.job);
            let job = lender.id;
            progress.message(&format!("the job starts with the results of job {job} from {nodes}"));
        }

        let deleted = deleted.into_iter().filter(|path| self.selection.has(path));
        lending.sources.extend(deleted.map(|path| (path, None)));
        lender.lend(&missing, lending);
        lender.blocking(move |destination, _| destination.note_outdated(&missing)).await
    }

    /// Borrows the large results that are here unchanged. If that fails, they are uploaded.
    async fn borrow_arrived(&self, lending: &mut Lending) -> Result<(), Error> {
        let mut large = self.index.larger_than(LENT_FILE_MIN);
        large.retain(|(path, _)| {
            self.selection.has(path) && !DATABASES.iter().any(|end| path.ends_with(end.as_bytes()))
        });
        let sizes = large.iter().filter_map(|(_, common)| Some(common.content?.1));
        if sizes.sum::<u64>() < LARGE_FILE || !self.may_borrow().await? {
            return Ok(());
        }

        let writers: BTreeSet<_> = large.iter().map(|(_, common)| &common.job).collect();
        let mut notice = self.notice();
        let mut bytes = 0;
        let mut path_bytes = 0;
        for indexed in self.latest_jobs(|job| writers.contains(&job.id)) {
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
        if job.state == JobStatus::Lost || self.user.client.is_node_away(&job).await {
            return None;
        }
        let lender = self.list(indexed, job).await.ok()?.ok()?;

        let equal = lender.blocking(move |destination, listing| {
            let listed = paths.iter().filter_map(|path| listing.manifest.find(path));
            listed.filter(|entry| destination.holds(entry)).cloned().collect()
        });
        let equal = equal.await.ok()?;
        Some((lender, equal))
    }
}

impl Lender {
    async fn difference(&self) -> Result<Difference, Error> {
        Ok(self.blocking(Destination::compare).await?.map_err(std::io::Error::other)?)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Destination, &Listing) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let destination = self.arriving.guarded(&self.arriving.phase(&self.job));
        let listing = Arc::clone(&self.listing);
        let done = spawn::blocking(move || work(&destination, &listing));
        Ok(done.await.map_err(std::io::Error::other)?)
    }

    fn lend(&self, entries: &[Entry], lending: &mut Lending) {
        for entry in entries {
            lending.sources.insert(entry.path.to_vec(), Some(self.id));
            if entry.kind.content().is_some_and(|(_, size)| size >= LARGE_FILE) {
                lending.newest = lending.newest.max(entry.modified);
            }
        }
        if lending.listed.iter().all(|(job, ..)| *job != self.id) {
            lending.listed.push((
                self.id,
                self.job.state.phase(),
                Arc::clone(&self.listing.manifest),
            ));
        }
    }
}

/// Whether the daemon or a `gpuvine run` is getting the results of a job.
fn is_downloading(indexed: &IndexedJob, job: &JobView) -> bool {
    let Some((boot, process)) = &indexed.downloader else {
        return job.results == Some(DeliveryState::Coming);
    };
    let pid = i32::try_from(*process).ok().and_then(Pid::from_raw);
    *boot == clock::boot() && pid.is_some_and(|pid| test_kill_process(pid).is_ok())
}

fn bytes_of(entries: &[Entry]) -> u64 {
    entries.iter().filter_map(|entry| Some(entry.kind.content()?.1)).sum()
}

fn not_here(job: &str, why: &str) -> Error {
    let message = format!("the latest results of job {job} are not here: {why}");
    Error::from(Code::NoResults.error(message)).hint(format!("to get them: gpuvine pull {job}"))
}
