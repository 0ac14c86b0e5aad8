//! Brings the results of detached jobs to their users, while the jobs run and when they have ended.
//!
//! The daemon only remembers who wants which files. It never writes into the folders of users: it
//! starts this program again, which becomes the user first (`cli/run/deliver.rs`). That is repeated
//! until the results have arrived, also after restarts.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::as_user::AsUser;
use super::followers::Followers;
use crate::api::{ApiError, Code, JobStatus};
use crate::best_effort;
use crate::clock;
use crate::config::Paths;
use crate::core::node::snapshot::JobSnapshot;
use crate::daemon::inbox::{Inbox, Request};
use crate::fs::create_private_folder;
use crate::fs::lane::Lane;
use crate::fs::permits::Permits;
use crate::model::backoff::Backoff;
use crate::model::command_line::Details;
use crate::model::id::JobId;
use crate::model::pipeline::Pipeline;
use crate::model::results::{Delivery, DeliveryState, Results, pause_after};
use crate::model::time::Duration;
use crate::spawn;
use crate::store::atomic_file;
use crate::store::{Store, StoreWrite};

/// Most jobs whose results are remembered. The oldest of those that have arrived are forgotten.
const KEPT_MAX: usize = 10_000;

/// Programs that fetch results at the same time, and those of one user: they can stop their own.
const AT_ONCE: u32 = 8;
const AT_ONCE_EACH: usize = 2;

/// How long such a program may take. It may also hang, on a file system that does not answer.
const DELIVERED_WITHIN: Duration = Duration::from_hours(24);

/// How long results wait for their copy for the next attempt.
const CARRIED_WITHIN: Duration = Duration::from_secs(30);

/// When to try again, and how often: each minute for a week, then each hour for a year.
const TRY_AGAIN: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const QUICK_TRIES: u32 = 7 * 24 * 60;
const TRIES: u32 = QUICK_TRIES + 365 * 24;

/// The folder with a file for each job that lists the results that have arrived so far.
const JOURNALS: &str = "received";

/// The extension of the file beside a journal that has the umask of the job's user.
const UMASK: &str = "umask";

/// The same for the job's [`Pipeline`], as JSON.
const PIPELINE: &str = "pipeline";

/// The same for the path of the index of the job's project.
const INDEX: &str = "index";

/// The same for an empty file, which says that gpuvine has chosen the results.
const INFERRED: &str = "inferred";

/// Most bytes that are read of what the program says.
const TOLD_MAX: u64 = 4096;

/// The program's exit codes if the results will never come, or only a part of them has.
const NEVER: i32 = 2;
const PARTIAL: i32 = 4;

/// The results that are wanted, or have arrived.
#[derive(Clone, Debug)]
pub(crate) struct Deliveries(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    known: Mutex<BTreeMap<JobId, Delivery>>,
    inbox: Inbox,
    /// Gone when the daemon stops: the next one has to open the database.
    store: Weak<Store>,
    as_user: AsUser,
    followers: Followers,
    places: Permits,
    /// The same for jobs that are running, so that they do not delay the others.
    early: Permits,
    /// Wakes the deliveries that wait for others.
    changed: Notify,
    /// Wakes those that wait for a `gpuvine run` to finish its own download.
    retried: Notify,
}

impl Deliveries {
    /// Continues what earlier daemons have not finished.
    pub(crate) fn new(
        known: Vec<(JobId, Delivery)>,
        inbox: Inbox,
        store: &Arc<Store>,
        paths: Paths,
    ) -> io::Result<Self> {
        let program = crate::runtime::installed_program()?;
        let open = known.iter().filter(|(_, delivery)| !delivery.state.is_final());
        let open: Vec<JobId> = open.map(|(job, _)| *job).collect();
        let known = Mutex::new(known.into_iter().collect());
        let (store, places) = (Arc::downgrade(store), Permits::new(AT_ONCE));
        let early = Permits::new(AT_ONCE);
        create_private_folder(paths.dir.join(JOURNALS))?;
        let as_user = AsUser { paths, program };
        let followers = Followers::new(as_user.clone());
        let this = Self(Arc::new(Shared {
            known,
            inbox,
            store,
            as_user,
            followers,
            places,
            early,
            changed: Notify::new(),
            retried: Notify::new(),
        }));
        for job in open {
            spawn::task(this.clone().follow(job));
        }
        Ok(this)
    }

    /// Remembers the results of a new job. Returns when that is on disk. A job that is submitted
    /// again changes nothing: its results may have arrived.
    pub(crate) async fn add(
        &self,
        job: JobId,
        uid: Option<u32>,
        results: Results,
        Details { umask, pipeline, result_index, infers_results, .. }: Details,
    ) -> Result<(), ApiError> {
        let uid = AsUser::check(uid)?;
        let umask = umask.map(|umask| (UMASK, umask.to_string()));
        let pipeline = pipeline.map(|it| (PIPELINE, serde_json::json!(it).to_string()));
        let index = result_index.map(|path| (INDEX, path.into_string()));
        let inferred = infers_results.then(|| (INFERRED, String::new()));
        for (extension, text) in [umask, pipeline, index, inferred].into_iter().flatten() {
            let file = self.journal(job).with_extension(extension);
            let store = move || atomic_file::replace(&file, text.as_bytes());
            Lane::new(1).run(store).await.map_err(|it| Code::NotStored.error(it.to_string()))?;
        }
        let state = DeliveryState::Coming;
        let delivery = Delivery { uid, results, state, at: clock::wall() };
        let (tell, stored) = oneshot::channel();
        let is_new = {
            let mut known = self.0.known.lock();
            let is_new = !known.contains_key(&job);
            if is_new {
                self.forget_oldest(&mut known);
            }
            let named = known.values().filter(|other| !other.results.are_new_files());
            if is_new && known.len() >= KEPT_MAX && named.count() >= KEPT_MAX {
                let message = format!("the results of {KEPT_MAX} jobs are already expected here");
                return Err(Code::TooManyResults.error(message));
            }
            let delivery = known.entry(job).or_insert(delivery).clone();
            self.write(job, Some(delivery), Some(move || _ = tell.send(())));
            is_new
        };
        if is_new {
            spawn::task(self.clone().follow(job));
        }
        let too_slow = |_| Code::NotStored.error("the disk of this node is too slow");
        stored.await.map_err(too_slow)
    }

    /// Remembers that a job without results brings its new files. The job does not depend on that,
    /// so this waits for no disk and cannot fail.
    pub(crate) fn add_new_files(
        &self,
        job: JobId,
        uid: Option<u32>,
        results: Results,
        Details { umask, result_index, .. }: Details,
    ) {
        let Ok(uid) = AsUser::check(uid) else { return };
        let delivery = Delivery { uid, results, state: DeliveryState::Coming, at: clock::wall() };
        {
            let mut known = self.0.known.lock();
            self.forget_oldest(&mut known);
            if known.len() >= KEPT_MAX || known.contains_key(&job) {
                return;
            }
            known.insert(job, delivery.clone());
        }
        self.write(job, Some(delivery), None::<fn()>);

        let this = self.clone();
        let journal = self.journal(job);
        let umask = umask.map(|umask| (UMASK, umask.to_string()));
        let index = result_index.map(|path| (INDEX, path.into_string()));
        spawn::task(async move {
            let store = spawn::blocking(move || {
                for (extension, text) in umask.into_iter().chain(index) {
                    best_effort::write(journal.with_extension(extension), text);
                }
            });
            let _ = store.await;
            this.follow(job).await;
        });
    }

    pub(crate) fn followers(&self) -> &Followers {
        &self.0.followers
    }

    /// The state folder of this daemon.
    pub(crate) fn state_folder(&self) -> &Path {
        &self.0.as_user.paths.dir
    }

    /// Where the results of a job are, if they were to come here.
    pub(crate) fn find(&self, job: JobId) -> Option<Delivery> {
        self.any(job).filter(|delivery| !delivery.results.are_new_files())
    }

    /// The same for the new files of a job without results.
    pub(crate) fn find_new_files(&self, job: JobId) -> Option<DeliveryState> {
        Some(self.any(job).filter(|delivery| delivery.results.are_new_files())?.state)
    }

    fn any(&self, job: JobId) -> Option<Delivery> {
        self.0.known.lock().get(&job).cloned()
    }

    /// Tries a delivery again at once, because its user has just downloaded the results.
    pub(crate) fn retry(&self, job: JobId) {
        self.retry_where(|id, _| id == job);
        self.0.retried.notify_waiters();
    }

    fn retry_where(&self, is_meant: impl Fn(JobId, &Delivery) -> bool) {
        for (job, delivery) in self.0.known.lock().iter_mut() {
            if matches!(delivery.state, DeliveryState::Late(_)) && is_meant(*job, delivery) {
                delivery.state = DeliveryState::Coming;
            }
        }
        self.0.changed.notify_waiters();
    }

    /// Waits for [`Self::retry`].
    async fn retried(&self, job: JobId) {
        loop {
            let changed = self.0.changed.notified();
            if self.0.known.lock().get(&job).is_none_or(|it| it.state == DeliveryState::Coming) {
                return;
            }
            changed.await;
        }
    }

    fn write(
        &self,
        job: JobId,
        delivery: Option<Delivery>,
        done: Option<impl FnOnce() + Send + 'static>,
    ) {
        if let Some(store) = self.0.store.upgrade() {
            store.write(StoreWrite::Delivery(job, delivery.map(Box::new)), done);
        }
    }

    fn forget_oldest(&self, known: &mut BTreeMap<JobId, Delivery>) {
        while known.len() >= KEPT_MAX {
            let arrived = known.iter().filter(|(_, delivery)| delivery.state.is_final());
            let oldest = arrived.min_by_key(|(_, delivery)| delivery.at).map(|(job, _)| *job);
            let Some(oldest) = oldest else { return };
            known.remove(&oldest);
            self.write(oldest, None, None::<fn()>);
        }
    }

    /// Sets the state of a delivery, and stores it if it is final.
    fn set(&self, job: JobId, state: DeliveryState) {
        let mut known = self.0.known.lock();
        let Some(delivery) = known.get_mut(&job) else { return };
        delivery.state = state;
        delivery.at = clock::wall();
        self.0.changed.notify_waiters();
        if !delivery.state.is_final() {
            return;
        }

        // Nobody needs to know any more what was wanted.
        let are_new_files = delivery.results.are_new_files();
        delivery.results = if are_new_files {
            Results::of_new_files(PathBuf::new(), b"")
        } else {
            Results::default()
        };
        let mut kept = Some(delivery.clone());
        if are_new_files && delivery.state == DeliveryState::Arrived(String::new()) {
            known.remove(&job);
            kept = None;
        }
        // Not earlier: the next daemon would need it.
        let extensions = ["", UMASK, PIPELINE, INDEX, INFERRED];
        let files = extensions.map(|extension| self.journal(job).with_extension(extension));
        self.write(job, kept, Some(move || _ = files.map(std::fs::remove_file)));
    }

    fn journal(&self, job: JobId) -> PathBuf {
        self.0.as_user.paths.dir.join(JOURNALS).join(job.to_string())
    }

    /// Waits for the end of a job, and brings its results.
    async fn follow(self, job: JobId) {
        let file = self.journal(job).with_extension(PIPELINE);
        let stored = Lane::new(1).run(|| std::fs::read(file)).await.unwrap_or_default();
        let pipeline: Pipeline = serde_json::from_slice(&stored).unwrap_or_default();
        self.after_earlier(job, &pipeline).await;
        for tries in 0..TRIES {
            self.ended(job, !pipeline.shared.is_empty()).await;
            let Some(uid) = self.any(job).map(|delivery| delivery.uid) else { return };
            // For each node, so that results on one that is off hold up no others.
            let found =
                self.0.inbox.ask(|reply| Request::Job { prefix: job.to_string(), reply }).await;
            let node = found.and_then(|found| Some(found.ok()?.job.place?.node.id));
            let place = self.0.places.part(&format!("{uid} {node:?}"), AT_ONCE_EACH).take().await;
            let Some(delivery) = self.any(job) else { return };
            let retried = self.0.retried.notified();
            // The program is killed if it takes too long.
            let state = match timeout(DELIVERED_WITHIN, self.deliver(job, &delivery, false)).await {
                Ok(Ok(state)) => state,
                Ok(Err(error)) => DeliveryState::Late(error.to_string()),
                Err(_) => DeliveryState::Late("they did not arrive within a day".into()),
            };
            drop(place);
            let (is_final, is_late) = (state.is_final(), matches!(state, DeliveryState::Late(_)));
            tracing::debug!(%job, ?state, "results of a detached job");
            self.set(job, state);
            if is_final && !pipeline.shared.is_empty() {
                // The results of other jobs may have waited for its shared paths.
                self.retry_where(|_, other| other.uid == uid);
            }
            self.0.inbox.tell(Request::Changed).await;
            if is_final {
                return;
            }
            let pause = TRY_AGAIN.wait(tries) * if tries < QUICK_TRIES { 1 } else { 60 };
            tokio::select! {
                () = clock::sleep_until(Some(clock::now() + pause)) => {}
                () = self.retried(job), if is_late => {}
                () = retried, if !is_late => {}
            }
        }
        let why = format!("they could not be downloaded for a year; try `gpuvine pull {job}`");
        self.set(job, DeliveryState::Failed(why));
    }

    /// Waits until the results of the jobs before this one have arrived: it may have changed or
    /// deleted them. A job that ends without a start has none, and need not wait.
    async fn after_earlier(&self, job: JobId, pipeline: &Pipeline) {
        let state = |job| self.0.known.lock().get(&job).map(|it| it.state.clone());
        let arrived = async {
            for earlier in pipeline.jobs_with_results() {
                loop {
                    let changed = self.0.changed.notified();
                    let (own, waits) = match state(earlier) {
                        Some(DeliveryState::Late(why)) => (
                            DeliveryState::Late(format!(
                                "the results of job {earlier} are downloaded first: {why}"
                            )),
                            true,
                        ),
                        other => (DeliveryState::Coming, other == Some(DeliveryState::Coming)),
                    };
                    if state(job).is_some_and(|before| before != own) {
                        self.set(job, own);
                    }
                    if !waits {
                        break;
                    }
                    changed.await;
                }
            }
        };
        tokio::select! {
            biased;
            () = arrived => {}
            Some(()) = self.ended_unstarted(job) => {}
        }
    }

    async fn ended_unstarted(&self, job: JobId) -> Option<()> {
        loop {
            let found = self.0.inbox.ask(|reply| Request::Job { prefix: job.to_string(), reply });
            let mut changes = found.await?.ok()?.changes;
            // Otherwise the job has another home.
            if let Ok(job) = changes.wait_for(|job| job.state.is_ended()).await {
                let elements = job.array.as_ref().map_or(0, |it| it.succeeded + it.failed);
                return (job.place.is_none() && elements == 0).then_some(());
            }
        }
    }

    /// Brings results until a job has ended, as far as this node knows. Another one may be its
    /// home.
    async fn ended(&self, job: JobId, shares: bool) {
        let mut pause = pause_after(0, Duration::ZERO);
        // How far the job was when all its results were fetched.
        let mut fetched = 0;
        for tries in 1.. {
            let prefix = job.to_string();
            let found = self.0.inbox.ask(|reply| Request::Job { prefix, reply }).await;
            let Some(Ok(mut found)) = found else { return };
            let Some(delivery) = self.any(job) else { return };
            let mut changes = found.changes.clone();
            let turn = async {
                let runs = |job: &JobSnapshot| {
                    let runs = job.state == JobStatus::Running;
                    ends_so_far(job) > fetched || runs && (shares || job.array.is_none())
                };
                changes.wait_for(runs).await.ok()?;
                clock::sleep_until(Some(clock::now() + pause)).await;
                Some(self.0.early.part(&delivery.uid.to_string(), AT_ONCE_EACH).take().await)
            };
            let ended = async { found.changes.wait_for(|job| job.state.is_ended()).await.is_ok() };
            let _place = tokio::select! {
                // Otherwise the job has another home. Then it is not found, or comes back.
                has_ended = ended => if has_ended { return } else { continue },
                Some(place) = turn, if !delivery.results.are_new_files() => place,
            };
            let asked = clock::now();
            let ended = ends_so_far(&found.changes.borrow());
            // A checkpoint that its user sees should be one from which the next attempt starts.
            let carried = self.0.inbox.ask(|reply| Request::Carry { job, reply });
            let _ = timeout(CARRIED_WITHIN, carried).await;
            // Whatever is missing comes after the end.
            let state = timeout(DELIVERED_WITHIN, self.deliver(job, &delivery, true)).await;
            if matches!(state, Ok(Ok(DeliveryState::Coming))) {
                fetched = ended;
            }
            pause = pause_after(tries, clock::now().since(asked));
        }
    }

    /// Starts the program that fetches results, and waits for it.
    async fn deliver(
        &self,
        job: JobId,
        delivery: &Delivery,
        is_early: bool,
    ) -> io::Result<DeliveryState> {
        let mut program = self.0.as_user.command(job);
        program.arg("--journal").arg(self.journal(job)).args(is_early.then_some("--early"));
        program.arg("--pipeline").arg(self.journal(job).with_extension(PIPELINE));
        program.stdout(Stdio::piped()).kill_on_drop(true);
        for option in [UMASK, INDEX] {
            let file = self.journal(job).with_extension(option);
            let value = Lane::new(1).run(|| std::fs::read_to_string(file)).await;
            program.args(value.map(|value| format!("--{option}={value}")));
        }
        let inferred = self.journal(job).with_extension(INFERRED);
        if Lane::new(1).run(move || inferred.try_exists()).await? {
            program.arg("--inferred");
        }
        let mut program = AsUser::start(program, delivery).await?;
        let mut told = Vec::new();
        if let Some(output) = program.stdout.take() {
            output.take(TOLD_MAX).read_to_end(&mut told).await?;
        }
        let ended = program.wait().await?;
        let told = String::from_utf8_lossy(&told).trim().to_owned();
        Ok(match ended.code() {
            Some(0) => DeliveryState::Arrived(told),
            Some(PARTIAL) => DeliveryState::Partial(told),
            Some(NEVER) => DeliveryState::Failed(told),
            // The job has another home and has not ended, or its `gpuvine run` is downloading.
            _ if told.is_empty() => DeliveryState::Coming,
            _ => DeliveryState::Late(told),
        })
    }
}

/// The ended elements of an array, or the last attempt of a job that has saved and given way.
fn ends_so_far(job: &JobSnapshot) -> u64 {
    let last = job.earlier.last().filter(|last| last.outcome.is_requeued() && job.gang.is_none());
    match &job.array {
        Some(array) => u64::from(array.succeeded + array.failed),
        None => last.map_or(0, |last| last.attempt.0),
    }
}

#[cfg(test)]
mod tests;
