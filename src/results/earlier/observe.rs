//! Finds the facts for the plan: which earlier jobs matter, and where their results are.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::Arc;

use tokio::time::timeout;

use super::Search;
use crate::api::client::{ClientError, FOUND_WITHIN, Presence};
use crate::api::{Code, JobStatus, JobView, Results};
use crate::client::Error;
use crate::client::progress::size;
use crate::client::task_files::{Refused, TaskFiles};
use crate::clock::Wait;
use crate::content::ranks::why_all_is_missing;
use crate::content::{Destination, Difference, Listing};
use crate::model::compat::sentences::Sentence;
use crate::model::files::{Entry, is_in_or_at};
use crate::model::folder::PATTERNS_MAX;
use crate::model::id::JobId;
use crate::model::results::{Wanted, literal};
use crate::model::text::{escape_glob, printable};
use crate::model::time::{Duration, Instant};
use crate::results::account::Kept;
use crate::results::arrival::{Arrival, has_rebooted};
use crate::results::download::{Download, LISTED_BYTES_MAX, Origin, nodes_of};
use crate::results::index::IndexedJob;
use crate::results::plan::{Facts, Place};
use crate::results::scope::{Reason, Scope};
use crate::{clock, spawn};

/// So many of the latest ended jobs are looked at.
pub(super) const JOBS_MAX: usize = 16;

/// The same for the jobs whose kept files are not kept for their size. Each makes the new job
/// depend on a further node.
pub(super) const KEEPING_CODE_MAX: usize = 4;

/// How long a daemon takes after a reboot to learn the end of an attached job from its node.
const END_LEARNED_WITHIN: Duration = Duration::from_secs(2);

const REMOVED: &str = "they have not all arrived, and its node has removed them";

/// An earlier job, as it was last observed.
pub(super) struct Watched {
    pub(super) indexed: IndexedJob,
    pub(super) facts: Facts,
    /// When the job was first seen in its present kind of place.
    since: Instant,
    /// `None` if the daemon does not know the job.
    pub(super) job: Option<JobView>,
    pub(super) lender: Option<Lender>,
    /// What its nodes have answered. They are asked once, because they read all results.
    listed: Option<Place>,
    /// Whether a later job has started with its results.
    is_continued: bool,
}

/// An ended job whose nodes have answered.
pub(super) struct Lender {
    pub(super) id: JobId,
    pub(super) job: JobView,
    pub(super) indexed: IndexedJob,
    pub(super) listing: Arc<Listing>,
    /// Whether the listing has only the kept files.
    pub(super) is_excerpt: bool,
    destination: Destination,
}

impl Watched {
    fn new(indexed: IndexedJob, is_continued: bool) -> Self {
        let facts = Facts {
            place: Place::Unended,
            waited: Duration::ZERO,
            arrival: Arrival::Unknown,
            is_attached: indexed.downloader.is_some(),
            is_optional: false,
        };
        let since = clock::now();
        Self { indexed, facts, since, job: None, lender: None, listed: None, is_continued }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.state.is_ended())
    }

    pub(super) fn is_settled(&self) -> bool {
        self.facts.place == Place::Here && (!self.indexed.has_kept() || self.lender.is_some())
    }
}

impl Search<'_> {
    /// Some of the jobs that write into the new job's `--out` paths, the latest first.
    pub(super) fn latest_jobs(&self, is_meant: impl Fn(&IndexedJob) -> bool) -> Vec<IndexedJob> {
        let jobs = self.index.jobs().into_iter().rev().filter(|job| {
            is_meant(job)
                && !self.start.inherits_from_node(&job.id)
                && out_paths(job).any(|path| self.selection.reaches(path))
        });
        jobs.collect()
    }

    /// The kept files of a job that the new job would find locally.
    pub(super) fn kept_of<'a>(&self, job: &'a IndexedJob) -> Vec<&'a Kept> {
        let kept = job.account.kept.iter();
        let kept =
            kept.filter(|kept| kept.reason.goes_to_next_job() || kept.reason == Reason::Yours);
        kept.filter(|kept| self.selection.reaches(&kept.path)).collect()
    }

    fn is_open(&self, job: &IndexedJob) -> bool {
        !job.is_given_up && (!job.has_arrived || !self.kept_of(job).is_empty())
    }

    fn has_only_kept_code(&self, job: &IndexedJob) -> bool {
        job.has_arrived && self.kept_of(job).iter().all(|kept| kept.reason != Reason::TooMuch)
    }

    /// The jobs whose results may be only on their nodes, the latest first.
    pub(super) async fn open_jobs(&self) -> Result<Vec<Watched>, Error> {
        let jobs = self.latest_jobs(|job| self.is_open(job) || job.is_fresh);
        // A sweep that waits in the queue must not hide the job before it.
        let mut unended = BTreeSet::new();
        if jobs.iter().filter(|job| !job.has_arrived && self.is_open(job)).count() > JOBS_MAX {
            let listed = self.client.until_answered(async |client| client.jobs(false).await);
            let listed = listed.await?.into_iter().filter(|job| !job.state.is_ended());
            unended.extend(listed.map(|job| job.id));
        }
        let all = if jobs.is_empty() { Vec::new() } else { self.index.jobs() };
        let continued: BTreeSet<_> = all.iter().flat_map(|job| &job.continues).collect();

        let mut open = Vec::new();
        let mut keeping_code = 0;
        let mut kept_later = BTreeSet::new();
        for (position, job) in jobs.iter().enumerate() {
            if !self.is_open(job)
                || unended.contains(&job.id)
                || self.is_discarded(job, &jobs[..position]).await?
            {
                continue;
            }
            if self.has_only_kept_code(job) {
                // A build that each job repeats keeps the same files each time.
                let kept = self.kept_of(job);
                if kept.iter().all(|kept| !kept.is_folder && kept_later.contains(&kept.path)) {
                    continue;
                }
                kept_later.extend(kept.iter().map(|kept| &kept.path));
                keeping_code += 1;
                if keeping_code > KEEPING_CODE_MAX {
                    self.tell_left_on_node(&job.id);
                    self.index.give_up(&job.id);
                    continue;
                }
            } else if open.len() >= JOBS_MAX + keeping_code.min(KEEPING_CODE_MAX) {
                self.progress.message(&format!(
                    "the job starts without the results of job {} and older jobs, which have not \
                     arrived yet",
                    job.id
                ));
                break;
            }
            open.push(Watched::new(job.clone(), continued.contains(&job.id)));
        }
        // Nothing more will arrive of the latest job, but that job may have been lost.
        let latest = self.latest_jobs(|_| true).into_iter().next();
        let lacks_files = |job: &IndexedJob| {
            !self.is_open(job) && !job.is_given_up && !job.account.lost.is_empty()
        };
        open.splice(..0, latest.filter(lacks_files).map(|job| Watched::new(job, false)));
        Ok(open)
    }

    /// Whether one of the `later` jobs has begun anew all that the new job could get of a job.
    async fn is_discarded(&self, job: &IndexedJob, later: &[IndexedJob]) -> Result<bool, Error> {
        for fresh in later.iter().filter(|later| later.is_fresh) {
            let is_covered = |path| out_paths(fresh).any(|anew| is_in_or_at(path, anew));
            if (out_paths(job).all(is_covered) || self.selection.literals().all(is_covered))
                && self.ended(&fresh.id).await?.is_none_or(|fresh| fresh.node.is_some())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Brings the facts about a job up to date.
    pub(super) async fn observe(&self, watched: &mut Watched) -> Result<(), Error> {
        watched.job = self.job(&watched.indexed.id).await?;
        if let Some(current) = self.index.job(&watched.indexed.id) {
            watched.indexed = current;
        }
        let place = match watched.job.clone() {
            Some(job) => {
                watched.facts.arrival = Arrival::of(&job, Some(&watched.indexed));
                self.place_of(&job, watched).await?
            }
            None if watched.indexed.has_arrived => Place::Gone("no node knows that job".into()),
            None => Place::Unended,
        };

        if discriminant(&place) != discriminant(&watched.facts.place) {
            watched.since = clock::now();
        }
        let indexed = &watched.indexed;
        watched.facts.place = place;
        watched.facts.waited = clock::now().since(watched.since);
        watched.facts.is_optional = match indexed.has_arrived {
            true => watched.is_continued || self.has_only_kept_code(indexed),
            false => indexed.scope() == Scope::Plain,
        };
        Ok(())
    }

    async fn place_of(&self, job: &JobView, watched: &mut Watched) -> Result<Place, Error> {
        let indexed = &watched.indexed;
        let has_rebooted = has_rebooted(indexed);
        if !job.state.is_ended() {
            let is_current = timeout(FOUND_WITHIN, self.is_current(job, watched)).await;
            let is_current = is_current.unwrap_or(Ok(false))?;
            return Ok(if is_current {
                Place::Unended
            } else {
                Place::Unconfirmed { has_rebooted }
            });
        }
        let has_kept = !self.kept_of(indexed).is_empty();
        if watched.facts.arrival == Arrival::Ended && !has_kept {
            return Ok(Place::Here);
        }
        if job.files_removed.is_some() {
            return Ok(Place::Gone(REMOVED.into()));
        }
        if job.array.is_some() {
            return Ok(Place::Elements);
        }
        let Some(node) = &job.node else { return Ok(Place::Here) };

        let presence = self.client.presence(node).await?;
        if presence == Some(Presence::Gone) {
            return Ok(Place::Gone(format!("{} has left the mesh", nodes_of(job))));
        }
        if presence != Some(Presence::Up) || self.client.is_any_node_away(job).await {
            return Ok(off(job, job.state == JobStatus::Lost && !has_rebooted));
        }
        if let Some(place) = &watched.listed {
            return Ok(place.clone());
        }
        let place = tokio::select! {
            place = self.listed_place(job, watched) => place?,
            () = self.until_away(job) => Place::Unlisted(not_up(job)),
        };
        Ok(watched.listed.insert(place).clone())
    }

    async fn listed_place(&self, job: &JobView, watched: &mut Watched) -> Result<Place, Error> {
        let lender = match self.list(&watched.indexed, job, &self.kept_of(&watched.indexed)).await {
            Ok(Ok(lender)) => watched.lender.insert(lender),
            Ok(Err(Refused(why))) => return Ok(refused(&why)),
            Err(error) if error.error.is(Code::NoFiles) => return Ok(Place::Here),
            Err(error) => return Ok(Place::Unlisted(error.error.message)),
        };
        if lender.lacks_part() {
            let mut tasks = job.gang.iter().flat_map(|gang| &gang.tasks);
            let is_lost =
                job.state == JobStatus::Lost || tasks.any(|task| task.state == JobStatus::Lost);
            return Ok(Place::Partial { is_lost });
        }

        let Difference { missing, unpulled, .. } = lender.difference().await?;
        // Later jobs have replaced all kept files.
        if missing.is_empty()
            && unpulled.is_none()
            && lender.is_excerpt
            && self.selection.is_everything()
        {
            return Ok(Place::Here);
        }
        let is_needed = missing.iter().any(|entry| self.selection.has(&entry.path));
        Ok(Place::OnNodes { bytes: bytes_of(&missing), is_needed })
    }

    /// False while a job that this machine shows as unended may have ended. After a start or a
    /// sleep, the daemon shows the old state for a moment.
    async fn is_current(&self, job: &JobView, watched: &Watched) -> Result<bool, Error> {
        let is_only_here = !job.detached && !job.details.lasts;
        if is_only_here && has_rebooted(&watched.indexed) {
            let node = job.node.as_deref().unwrap_or_default();
            let has_waited = clock::now().since(watched.since) >= END_LEARNED_WITHIN;
            return Ok(job.state != JobStatus::Running
                || has_waited && self.client.presence(node).await? == Some(Presence::Up));
        }
        if is_only_here && watched.facts.is_attached {
            return Ok(true);
        }

        let client = self.client;
        let home =
            client.until_answered(async |client| client.member(|node| node.name == job.home).await);
        let Some(home) = home.await? else { return Ok(false) };
        Ok(match home.state.presence() {
            _ if home.me => true,
            Presence::Gone => true,
            Presence::Away => false,
            Presence::Up => match client.of_home(home.id).job(&job.id).await {
                Ok(job) => !job.state.is_ended(),
                Err(error) => !error.is_temporary(),
            },
        })
    }

    /// Returns when a node of a job has been away for longer than the restart of a daemon takes.
    async fn until_away(&self, job: &JobView) {
        let mut last_seen = clock::now();
        let mut wait = Wait::short("the results of a job, unless its node is away");
        while clock::now().since(last_seen) < FOUND_WITHIN {
            wait.pause().await;
            if !self.client.is_any_node_away(job).await {
                last_seen = clock::now();
            }
        }
    }

    /// `None` if the job is unknown to this daemon.
    async fn job(&self, id: &str) -> Result<Option<JobView>, Error> {
        match self.client.until_answered(async |client| client.job(id).await).await {
            Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => Ok(None),
            job => Ok(Some(job?)),
        }
    }

    pub(super) async fn ended(&self, id: &str) -> Result<Option<JobView>, Error> {
        Ok(self.job(id).await?.filter(|job| job.state.is_ended()))
    }

    pub(super) fn download_of(&self, indexed: &IndexedJob) -> Result<Download, Error> {
        let results = Results { root: self.root.clone(), ..indexed.results.clone() };
        Download::new(results, indexed.clone(), Some(self.index.clone()))
    }

    /// Asks the nodes of a job for its results, but waits for no node that is away.
    pub(super) async fn list_if_up(&self, indexed: &IndexedJob, job: &JobView) -> Option<Lender> {
        if self.client.is_any_node_away(job).await {
            return None;
        }
        self.list(indexed, job, &[]).await.ok()?.ok()
    }

    /// Asks the nodes of a job for its results, or only for these `kept` ones.
    pub(super) async fn list(
        &self,
        indexed: &IndexedJob,
        job: &JobView,
        kept: &[&Kept],
    ) -> Result<Result<Lender, Refused>, Error> {
        let mut wanted = Wanted { bytes_max: LISTED_BYTES_MAX, ..indexed.results.wanted.clone() };
        let patterns = kept.iter().map(|kept| Some(escape_glob(str::from_utf8(&kept.path).ok()?)));
        if let Some(patterns) = patterns.collect::<Option<Vec<_>>>()
            && (1..=PATTERNS_MAX).contains(&patterns.len())
        {
            wanted.patterns = patterns;
        }

        let (home, _) = self.client.find(&job.id).await?;
        let listing = match TaskFiles::new(&home, &job.id).listing(&wanted).await? {
            Ok(listing) => Arc::new(listing),
            Err(why) => return Ok(Err(why)),
        };
        Ok(Ok(Lender {
            id: indexed.id.parse().map_err(std::io::Error::other)?,
            job: job.clone(),
            indexed: indexed.clone(),
            listing,
            is_excerpt: !kept.is_empty(),
            destination: self.download_of(indexed)?.guarded(&Origin::of(job)),
        }))
    }
}

impl Lender {
    /// Whether a task of the job was lost or does not answer. Its nodes then lend nothing.
    pub(super) fn lacks_part(&self) -> bool {
        why_all_is_missing(&self.listing.left_out).is_some()
    }

    pub(super) async fn difference(&self) -> Result<Difference, Error> {
        let is_downloaded = self.is_excerpt;
        let compare = move |to: &Destination, listing: &Listing| to.compare(listing, is_downloaded);
        Ok(self.blocking(compare).await?.map_err(std::io::Error::other)?)
    }

    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Destination, &Listing) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let destination = self.destination.clone();
        let listing = Arc::clone(&self.listing);
        let done = spawn::blocking(move || work(&destination, &listing));
        Ok(done.await.map_err(std::io::Error::other)?)
    }
}

fn off(job: &JobView, is_lost: bool) -> Place {
    let why = match is_lost {
        true => format!("it was lost on {}, which may have newer files", nodes_of(job)),
        false => not_up(job),
    };
    Place::Off { why, is_lost }
}

fn not_up(job: &JobView) -> String {
    match job.gang {
        Some(_) => format!("one of {} is not up", nodes_of(job)),
        None => format!("{} is not up", nodes_of(job)),
    }
}

/// Results are gone only if neither waiting nor `pull` could bring them.
fn refused(why: &str) -> Place {
    match Sentence::of(why) {
        Some(Sentence::FilesRemoved) => Place::Gone(REMOVED.into()),
        Some(Sentence::NoRecord) => Place::Gone(printable(why)),
        Some(Sentence::TooLarge) => {
            Place::Gone(format!("they have more than {}", size(LISTED_BYTES_MAX)))
        }
        _ => Place::Unlisted(printable(why)),
    }
}

/// The `--out` paths of a job, each up to its first wildcard. Without `--out`, the whole project.
pub(super) fn out_paths(job: &IndexedJob) -> impl Iterator<Item = &[u8]> {
    let named = job.results.wanted.patterns.iter().take(job.results.named.len().max(1));
    named.map(|pattern| literal(pattern).as_bytes())
}

pub(super) fn bytes_of(entries: &[Entry]) -> u64 {
    entries.iter().filter_map(|entry| Some(entry.kind.content()?.1)).sum()
}
