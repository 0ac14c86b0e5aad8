//! Brings shared paths home, and the results of an attached job after those of earlier ones.

use std::collections::BTreeSet;
use std::fs::File;
use std::future::pending;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::paths::shown;
use super::registry::{Record, Registry};
use crate::api::client::{Client, FOUND_WITHIN, Presence};
use crate::api::disk::Delivered;
use crate::api::{Code, DeliveryState, JobStatus, JobView};
use crate::client::Error;
use crate::client::progress::{Notice, Progress};
use crate::client::task_files::TaskFiles;
use crate::clock;
use crate::clock::Wait;
use crate::model::compat::reasons::Omission;
use crate::model::pipeline::Pipeline;
use crate::model::results::pause_after;
use crate::model::text::printable;
use crate::model::time::Instant;
use crate::results::download::{Download, Origin, Received, came_first};

/// Gets what is new in the shared paths of a job, and in those that it has started with.
pub(crate) async fn shared_paths(
    pipeline: &Pipeline,
    job: &JobView,
    client: &Client,
) -> Result<Option<Received>, Error> {
    let mut sum = Received::nothing();
    let earlier = pipeline.stages.iter().flat_map(|stage| &stage.shared);
    let paths: Vec<_> = earlier.chain(&pipeline.shared).collect();
    let has_run = job.array.as_ref().map_or_else(|| job.node.is_some(), |it| it.succeeded > 0);
    if paths.is_empty() {
        return Ok(None);
    }
    let registry = Registry { folder: pipeline.registry.clone().into() };
    let _lock = registry.lock().await?;
    let homecoming = Homecoming { registry: &registry, client, until: clock::now() + FOUND_WITHIN };
    let mut failure = None;
    let jobs = client.until_answered(async |it| it.jobs(false).await).await?;
    for record in registry.all()?.iter().filter(|record| paths.contains(&&record.shared)) {
        let has_used = has_run && pipeline.shared.contains(&record.shared);
        match homecoming.of(record, &jobs, has_used && job.state.is_ended()).await {
            Ok(received) => sum.add(received),
            Err(error) => {
                let (path, node) = (shown(&record.shared), printable(&record.shared.node_name));
                let told = format!("{path} waits on {node}: {}", error.error.message);
                let hint = format!("to get it: gpuvine pull {}", job.id);
                failure = Some(Error::from(Code::NoResults.error(told)).hint(hint));
            }
        }
    }
    failure.map_or(Ok(Some(sum)), Err)
}

/// A service never ends by itself. If it has worked until it was stopped, its files are whole.
fn has_ended_well(job: &JobView) -> bool {
    let service = job.details.service.as_ref();
    job.state == JobStatus::Succeeded
        || service.is_some_and(|service| service.is_proven() && service.failure.is_none())
}

pub(super) struct Homecoming<'a> {
    pub(super) registry: &'a Registry,
    pub(super) client: &'a Client,
    /// Until when it waits for a node that is not up.
    pub(super) until: Instant,
}

impl Homecoming<'_> {
    /// Brings home the paths that no job uses, as far as that works. Returns the registry's lock.
    pub(super) async fn of_unused(&self, progress: &dyn Progress) -> Result<File, Error> {
        let lock = self.registry.lock().await?;
        let jobs = self.client.until_answered(async |it| it.jobs(false).await).await?;
        for record in self.registry.all()?.iter().filter(|it| it.users(&jobs).next().is_none()) {
            // Otherwise the next job uses it where it is.
            let Ok(received) = self.of(record, &jobs, false).await else { continue };
            // A note about "the job" would otherwise seem to mean the new one.
            let whose = match record.last_user(&jobs) {
                Some(job) if received.has_some => came_first(&job.id),
                _ => String::new(),
            };
            received.notes.iter().for_each(|note| progress.message(&format!("{whose}{note}")));
        }
        Ok(lock)
    }

    /// Gets what is new in a path. After its last job, that ends the record.
    async fn of(
        &self,
        record: &Record,
        jobs: &[JobView],
        must_exist: bool,
    ) -> Result<Received, Error> {
        let shared = &record.shared;
        let is_due = |id: &String| {
            let is_open = |job: &JobView| job.results.as_ref().is_some_and(|it| !it.is_final());
            jobs.iter().any(|job| job.id == *id && is_open(job))
                || id.parse().is_ok_and(|id| self.registry.is_away(id))
        };
        let (node, task) = (shared.node.to_string(), shared.task().to_string());
        let is_early = record.users(jobs).next().is_some();
        let gone = async |why: &str, is_loss: bool| {
            if !is_early {
                self.close(record, jobs).await?;
            }
            let note = format!("the last changes to {} are gone: {why}", shown(shared));
            Ok(Received {
                notes: is_loss.then_some(note).into_iter().collect(),
                is_all: !is_loss,
                ..Received::nothing()
            })
        };
        match self.presence(&node).await? {
            Some(Presence::Gone) => return gone("its node was expelled", true).await,
            Some(Presence::Up) => {}
            _ => return Err(Code::NoAnswer.error("that node is not up").into()),
        }
        let files = TaskFiles::kept(self.client, &node, &task, None);
        match files.list(b"").await {
            Err(error) if error.error.is(Code::NoFiles) => {
                return gone("its node has removed them", must_exist).await;
            }
            listed => _ = listed?,
        }
        if record.after.iter().any(is_due) {
            return Err(Code::NoResults
                .error("the results of earlier jobs are downloaded first")
                .into());
        }
        let has_succeeded = !is_early && record.last_user(jobs).is_none_or(has_ended_well);
        let mut commands =
            jobs.iter().filter(|job| record.was_used_by(job) && job.details.service.is_none());
        let origin = Origin {
            follows_failure: !commands.all(has_ended_well),
            id: shared.id.to_string(),
            suffix: format!("job-{}", shared.id),
            is_early,
            has_succeeded,
            deletes: true,
            ..Origin::default()
        };
        let download = self.registry.download(record)?;
        let (has_some, mut left_out) = Box::pin(download.fetch(&files, &origin, None)).await?;
        let open = left_out
            .extract_if(.., |(_, why)| is_early && Omission::parse(why) == Omission::BeingWritten)
            .count();
        let mut received = download.report((has_some, left_out), &origin, false);
        received.receipt.open = open;
        if !is_early {
            if shared.is_folder {
                // Its jobs have found it there, so it is no result if they have left it empty.
                let _ = std::fs::create_dir_all(record.results.root.join(&shared.path));
            }
            download.flush(&received)?;
            if self.close(record, jobs).await? && received.is_all {
                let (ids, node) = (vec![task], Some(node));
                self.client.confirm(&Delivered { ids, node, ..Delivered::default() }).await;
            }
        }
        Ok(received)
    }

    async fn presence(&self, node: &str) -> Result<Option<Presence>, Error> {
        let mut wait = Wait::short("the node of a shared path");
        loop {
            let presence = self.client.presence(node).await?;
            if presence != Some(Presence::Away) || clock::now() >= self.until {
                return Ok(presence);
            }
            wait.pause().await;
        }
    }

    /// Ends the record of a path that none of these jobs uses any more. Returns false if another
    /// job has joined since they were listed.
    async fn close(&self, record: &Record, listed: &[JobView]) -> Result<bool, Error> {
        // In this order: a submission holds the record until the daemon lists its job.
        let is_held = self.registry.is_held(record)?;
        let jobs = self.client.until_answered(async |it| it.jobs(false).await).await?;
        let listed: BTreeSet<&String> = listed.iter().map(|job| &job.id).collect();
        let is_home = jobs.iter().all(|job| !record.is_of(job) || listed.contains(&job.id));
        match is_home && !is_held {
            true => self.registry.remove(record)?,
            false => self.registry.set_home(record, is_home)?,
        }
        Ok(is_home)
    }
}

/// All that comes back from an attached job.
pub(crate) struct Returning {
    pub(crate) own: Download,
    pub(crate) pipeline: Pipeline,
    /// See [`Registry::hold`].
    pub(crate) held: Mutex<Vec<File>>,
}

impl Returning {
    /// Waits until the daemon has brought the results that the job has started with, or cannot.
    async fn after_earlier(&self, client: &Client) {
        for earlier in self.pipeline.jobs_with_results().map(|id| id.to_string()) {
            let mut wait = Wait::short("the results of an earlier job");
            while client
                .job(&earlier)
                .await
                .is_ok_and(|it| it.results == Some(DeliveryState::Coming))
            {
                wait.pause().await;
            }
        }
    }

    /// Gets results while their job runs, again and again.
    pub(crate) async fn get_meanwhile(
        &self,
        client: &Client,
        mut running: watch::Receiver<Option<JobView>>,
        notice: &mut Notice<'_>,
    ) {
        let job = match running.wait_for(Option::is_some).await {
            Ok(job) => job.clone(),
            Err(_closed) => None,
        };
        let Some(job) = job else { return pending().await };
        self.held.lock().clear();
        self.after_earlier(client).await;
        for tries in 0..=u32::MAX {
            let asked = clock::now();
            // Whatever is missing comes after the end.
            if let Ok(job) = client.job(&job.id).await {
                if !job.state.is_ended() && tries > 0 {
                    let _ = Box::pin(shared_paths(&self.pipeline, &job, client)).await;
                }
                let _ = Box::pin(self.own.meanwhile(&job, None, client, notice)).await;
            }
            let now = clock::now();
            clock::sleep_until(Some(now + pause_after(tries, now.since(asked)))).await;
        }
    }

    /// Gets the results of a job that has ended.
    pub(crate) async fn receive(
        &self,
        job: &JobView,
        client: &Client,
        notice: &mut Notice<'_>,
    ) -> Result<Received, Error> {
        self.held.lock().clear();
        let shared = async {
            self.after_earlier(client).await;
            Box::pin(shared_paths(&self.pipeline, job, client)).await
        };
        let shared = notice.during(|| "getting the files of other jobs".into(), shared).await;
        let mut received = self.own.finish(job, None, client, notice).await?;
        if let Some(shared) = shared? {
            received.add(Received { has_some: true, ..shared });
        }
        Ok(received)
    }
}
