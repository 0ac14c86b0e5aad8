//! Starts the task of a lease, follows it to its end, and finds it again after a restart.

mod about;
mod adoption;
mod ahead;
mod files;
mod hiding;
mod keys;
mod orphans;
mod preflight;
mod recovery;
pub(crate) mod services;
pub(crate) mod sharing;
mod spec;
mod unfit;

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::about::About;
pub(crate) use self::keys::TaskKeys;
use super::ForServices;
use super::departure::{Departure, unless_signalled};
use super::disk_watch::DiskGuard;
use super::gate::Gate;
use super::lending::Lender;
use super::local_tasks::{LocalTask, Table};
use super::owner::user_of;
use super::share_limits::ShareLimits;
use super::sharing::Sharing;
use super::starting::Starting;
use super::team::{self, Ports, Reached};
use crate::config::Extra;
use crate::daemon::host::privacy::Privacy;
use crate::model::compat::task::Steps;
use crate::runtime::os::abstract_sockets;
use crate::spawn;

use crate::core::executor::input::TaskInput;
use crate::core::executor::ledger::{Input, LeaseRecord};
use crate::daemon::files::{Files, Wanted};
use crate::daemon::host::accounts::Accounts;
use crate::daemon::host::accounts::TaskUser;
use crate::daemon::host::gpus::Gpus;
use crate::daemon::inbox::Inbox;
use crate::daemon::watch::history::History;
use crate::fs::lane::Lane;
use crate::model::gang::Rendezvous;
use crate::model::grant::Refusal;
use crate::model::id::{GpuUuid, NodeId};
use crate::model::stream::{Offer, Progress};
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Duration, Instant, WallTime};
use crate::runtime::environment::gpus::GpuFacts;
use crate::runtime::environment::team::TeamContext;
use crate::runtime::{Event, ProcessBackend, Start, StartError, Task, TaskFiles, Unsaved};
use crate::wire::codec;

/// The answer if a start hangs, and not because of its directory.
const LATE: &str = "the command did not start in time: is its file system available?";

/// How long to look for a job's directory, and for how many at once.
const DIRECTORY_FOUND_WITHIN: Duration = Duration::from_secs(5);
pub(crate) const DIRECTORY_THREADS: u32 = 4;

/// Starts and follows tasks.
#[derive(Debug)]
pub(crate) struct Launcher {
    pub(crate) backend: ProcessBackend,
    pub(crate) files: TaskFiles,
    pub(crate) job_files: Files,
    /// Each open stream for files holds a clone, so that a shutdown can wait for them.
    pub(crate) file_streams: Arc<()>,
    pub(crate) inbox: Inbox,
    pub(crate) table: Table,
    pub(crate) ports: Ports,
    pub(crate) replicas: services::Replicas,
    pub(crate) for_services: mpsc::Sender<ForServices>,
    pub(crate) disk_guard: DiskGuard,
    pub(crate) extra: Extra,
    pub(crate) lender: Lender,
    /// How long files stay that no `--out` has named.
    pub(crate) keep_for: Duration,
    /// Looks for directories.
    pub(crate) directories: Lane,
    pub(crate) me: NodeId,
    /// The name of this node.
    pub(crate) name: String,
    pub(crate) accounts: Accounts,
    pub(crate) privacy: Privacy,
    pub(crate) keys: TaskKeys,
    /// Bytes kept of each output.
    pub(crate) output_max: u64,
    /// Time between SIGTERM and SIGKILL.
    pub(crate) grace: Duration,
    pub(crate) gpus: Gpus,
    pub(crate) history: History,
    /// Whether tasks are ended that use more than their share of a GPU.
    pub(crate) ends_over_share: bool,
    pub(crate) share_limits: ShareLimits,
    /// The settings `hide_gpus` and `task_env`.
    pub(crate) hides_gpus: bool,
    pub(crate) variables: BTreeMap<String, String>,
    /// Set if this node is temporary.
    pub(crate) departure: Option<Departure>,
}

/// An offer that this node has accepted.
#[derive(Debug)]
pub(crate) struct LocalOffer {
    pub(crate) offer: Offer,
    /// The GPUs, with their indices.
    pub(crate) gpus: Vec<(GpuUuid, u32)>,
    pub(crate) gpu_facts: GpuFacts,
    /// Whose cache the task uses, if it needs one.
    pub(crate) user: String,
    /// For the task's user.
    pub(crate) notice: Option<String>,
    pub(crate) executor: super::Executor,
}

fn bytes(path: PathBuf) -> ByteBuf {
    ByteBuf::from(path.into_os_string().into_vec())
}

impl Launcher {
    /// Starts the task of a new lease. If that fails, the lease ends when no process is left.
    pub(crate) async fn launch(
        self: Arc<Self>,
        record: LeaseRecord,
        mut accepted: LocalOffer,
        starting: Arc<Starting>,
    ) -> Result<Arc<LocalTask>, Refusal> {
        let task = record.task;
        let has_directory = accepted.offer.command.node_folders().next().is_some();
        let is_first = accepted.offer.team.as_ref().is_some_and(|team| team.rank == 0);
        let port = if is_first { self.ports.reserve(task) } else { None };
        let nodes = accepted.offer.team.iter().flat_map(|team| &team.nodes);
        // Only the nodes of a job with steps may start processes on each other.
        let has_steps =
            accepted.offer.command.options().steps.is_some_and(|steps| steps != Steps::OnOwnNode);
        let team = nodes.map_while(|node| node.task.filter(|_| has_steps)).collect();
        let mut about =
            About::new(LeaseRecord { port, team, ..record }, &accepted.offer, &accepted.user);
        let has_files = accepted.offer.command.files.is_some();
        let waited_ms = accepted.offer.waited_ms;
        let started = async {
            Box::pin(self.install_before_others(&about.lease, &accepted, &starting)).await;
            about.roles =
                self.assign_roles(task, &mut accepted).await.map_err(StartError::Refused)?;
            self.start((&about.lease, codec::encode(&about)), accepted, &starting).await
        };
        let error = match started.await {
            Ok(started) => {
                self.history.begin(&about.lease, waited_ms);
                let local = self.follow(about, started);
                self.inbox.ledger(Input::Started { task }).await;
                if has_files {
                    let (files, mut progress) = (self.files.clone(), local.progress.clone());
                    let job_files = self.job_files.clone();
                    spawn::task(async move {
                        let _ = progress.wait_for(|progress| progress.ended.is_some()).await;
                        files.collect_copies(task).await;
                        job_files.seal(task, &files).await;
                    });
                }
                return Ok(local);
            }
            Err(error) => error,
        };
        self.release_ports(task);
        if has_files {
            self.job_files.store.remove_copy(task.to_string()).await;
        }
        // With a working directory of its own, each node is tried only once.
        let late = match has_directory {
            true => Refusal::NoDirectory,
            false => Refusal::CannotStart { why: LATE.into(), elsewhere: true },
        };
        let refusal = self.give_up(task, error, late).await;
        starting.refuse(refusal.clone());
        self.table.abandon(task);
        Err(refusal)
    }

    /// Ends the lease of a task that cannot start, when no process is left. Returns why: `late` if
    /// its start hangs.
    async fn give_up(&self, task: TaskId, error: StartError, late: Refusal) -> Refusal {
        match error {
            StartError::Refused(refusal) => {
                self.inbox.ledger(Input::Gone { task }).await;
                refusal
            }
            StartError::Late(left) => {
                spawn::task(follow_rest(*left, task, self.files.clone(), self.inbox.clone()));
                late
            }
        }
    }

    /// Whether another node has a stream for files open.
    pub(crate) fn is_sending_files(&self) -> bool {
        Arc::strong_count(&self.file_streams) > 1
    }

    /// Time between SIGTERM and SIGKILL for a task with this `--grace`.
    pub(crate) fn grace_of(&self, secs: Option<u32>) -> Duration {
        secs.map_or(self.grace, |secs| Duration::from_secs(secs.into()))
    }

    fn grace_ms(&self, secs: Option<u32>) -> u64 {
        u64::try_from(self.grace_of(secs).as_millis()).unwrap_or(u64::MAX)
    }

    /// Ends a preemptible task so that its job starts again. The core repeats this until its end.
    pub(crate) async fn give_way(self: Arc<Self>, task: TaskId, why: String) {
        let Some(local) = self.table.wait(task).await else { return };
        let Some(control) = &local.control else { return };
        // The task may have started before this node was lent, or before the cap was lowered.
        let lending = self.lender.get().filter(|lending| lending.owner != local.owner);
        let cap = lending.map(|it| it.max_grace_secs()).filter(|it| local.grace_secs > Some(*it));
        let grace = self.grace_of(cap.or(local.grace_secs));
        // A replica gets half of its grace for its requests, and the other half to end.
        let half = grace / 2;
        if let Some(gate) = local.gate.as_ref().filter(|_| !self.lender.is_urgent()) {
            let _ = timeout(half, gate.drain()).await;
        }
        let kills_after = match local.gate {
            _ if self.lender.is_urgent() => Some(Duration::ZERO),
            Some(_) => Some(half),
            None => cap.map(|_| grace),
        };
        if let (Ok(()), Some(time)) = (control.give_way(why).await, kills_after) {
            local.stop(time).await;
        }
    }

    async fn start(
        &self,
        (record, about): (&LeaseRecord, Vec<u8>),
        accepted: LocalOffer,
        starting: &Starting,
    ) -> Result<Task, StartError> {
        let LocalOffer { mut offer, gpus, mut gpu_facts, user, notice, executor } = accepted;
        let hiding = self.hidden_from(user_of(record.submitter, &record.owner));
        if hiding.is_some_and(|hiding| hiding::hides_folder_of(hiding, &offer.command)) {
            return Err(StartError::Refused(Refusal::NoDirectory));
        }
        let (user, cache_user) = self.runs_as(record, user).await.map_err(StartError::Refused)?;
        let wanted = Wanted {
            task: record.task,
            job: record.array.unwrap_or(record.task.job),
            command: &offer.command,
            home: record.home.node,
            home_name: &offer.home_name,
            user: &cache_user,
            account: user.account.as_ref(),
            variables: &user.variables,
        };
        let given = self.give_files(&wanted, offer.team.as_ref(), &executor, starting).await;
        let files::Given { project, data, live, mut notices } =
            given.map_err(StartError::Refused)?;
        notices.extend(starting.take_notices());
        notices.extend(notice);
        notices.extend(hiding.and_then(|hiding| self.hiding_notice(hiding, &offer)));
        let cache = match offer.command.needs_installation() {
            true => {
                let cache = self.files.cache(&cache_user, user.account.clone()).await;
                let cache = cache.map_err(StartError::Refused)?;
                Some(bytes(cache))
            }
            false => None,
        };
        let is_strict = hiding.is_some_and(|hiding| hiding.is_strict);
        let is_at_home = !is_strict && self.accounts.is_at_home(&offer.owner, &user);
        let has_home = is_at_home || offer.command.env.iter().any(|(name, _)| name == b"HOME");
        let home = match has_home {
            true => None,
            false => {
                let home = self.files.home(&cache_user, user.account.clone()).await;
                Some(bytes(home.map_err(StartError::Refused)?))
            }
        };
        // If this node is lost, its job starts elsewhere, so its home has to agree first.
        let nccl_chooses =
            offer.team.is_some() && self.nccl_chooses(&offer, &user, home.as_ref()).await;
        let agreed = self.ask_home(record, &mut offer, nccl_chooses, starting, &executor).await;
        let (confirmed, team, warning) = agreed.map_err(StartError::Refused)?;
        notices.extend(warning);
        let task = record.task;
        gpu_facts.files.take_if(|_| !self.hides_gpus || !self.backend.supervisors.isolates());
        self.note_architectures(&mut offer.command).await;
        let spec = self.spec(record, (&gpus, gpu_facts), offer, &user, team.as_ref()).await;
        let mut start =
            Start { cache, home, data, live, notices, home_confirmed: confirmed, ..spec };
        start.hiding = hiding.cloned();
        // An X server also listens on an abstract socket.
        start.separates_sockets |= is_strict && !start.uses_mps && abstract_sockets::can_separate();
        let limited = self.prepare_share(record, &mut start.notices).await;
        self.ports.hand_over(task);
        self.backend.start_under(limited, (task, about), start, project).await
    }

    /// The account of a task, and whose home and cache it gets.
    async fn runs_as(
        &self,
        lease: &LeaseRecord,
        user: String,
    ) -> Result<(TaskUser, String), Refusal> {
        let account = self.accounts.of(&lease.owner, &user, &self.files).await?;
        match (self.accounts.shared_instead_of(&account), lease.array) {
            (Some(shared), Some(array)) if self.has_begun_shared(lease).await => {
                Ok((shared, format!("array {array}")))
            }
            _ => Ok((account, user)),
        }
    }

    /// Waits until the home lets the task start, if it has to agree. Then finds the other tasks, if
    /// the job runs on several nodes, and returns a warning if a firewall is between them.
    async fn ask_home(
        &self,
        record: &LeaseRecord,
        offer: &mut Offer,
        nccl_chooses: bool,
        starting: &Starting,
        executor: &super::Executor,
    ) -> Result<(Option<Instant>, Option<TeamContext>, Option<String>), Refusal> {
        let team = offer.team.take();
        let Reached { mut addresses, first, interface, blocked } = match &team {
            // Once the home has agreed, the others run.
            Some(_) if preflight::lacks(&offer.command, None, &self.directories).await => {
                return Err(Refusal::NoDirectory);
            }
            Some(team) => {
                let trying = team::tries_ports(&offer.command).then_some(executor);
                Box::pin(team::reach_all(team, trying)).await?
            }
            None => Default::default(),
        };
        let warning = match blocked {
            Some(team::Blocked { rank, why }) if team::needs_ports(&offer.command) => {
                return Err(Refusal::CannotReach { rank, why });
            }
            blocked => blocked.map(|blocked| blocked.why),
        };
        if team.as_ref().is_some_and(|team| team.rank == 0) && record.port.is_none() {
            let why = "no port is free for the tasks of the job".to_owned();
            return Err(Refusal::CannotStart { why, elsewhere: true });
        }
        let Some(limit) = offer.start_limit() else { return Ok((None, None, warning)) };
        let known = Rendezvous { port: record.port, addresses: first };
        let (at, agreed) = starting.ask_home(limit, known, team.is_some()).await?;
        if let (Some(first), Some(agreed)) = (addresses.first_mut(), agreed.addresses.first()) {
            *first = *agreed;
        }
        let context = |(team, port)| TeamContext { team, addresses, interface, nccl_chooses, port };
        Ok((Some(at), team.zip(agreed.port).map(context), warning))
    }

    /// Follows a running task: feeds its input and reports its end.
    fn follow(self: &Arc<Self>, mut about: About, task: Task) -> Arc<LocalTask> {
        let Task { control, mut input, mut events, unsaved } = task;
        let local = Arc::new(LocalTask {
            input: watch::Sender::new(TaskInput::new(input.sent)),
            control: Some(control),
            unsaved,
            ..self.local_task(&about, events.progress.subscribe())
        });
        self.note_neighbours(&local);
        self.table.insert(Arc::clone(&local));
        self.history.begin(&about.lease, None);
        let fed = Arc::clone(&local);
        spawn::task(async move {
            let mut changes = fed.input.subscribe();
            loop {
                let mut next = None;
                fed.input.send_if_modified(|input| {
                    next = input.take();
                    false
                });
                match next {
                    Some(bytes) => {
                        // The task has ended.
                        if input.write(bytes).await.is_err() {
                            return;
                        }
                    }
                    None if fed.input.borrow().is_over() => break,
                    // Cannot fail: the sender is in `fed`.
                    None => _ = changes.changed().await,
                }
            }
            let _ = input.end().await;
        });
        let launcher = Arc::clone(self);
        let local_task = Arc::clone(&local);
        spawn::task(async move {
            let (Self { inbox, table, .. }, task) = (&*launcher, about.lease.task);
            launcher.announce_roles(&local_task, about.roles.as_ref()).await;
            while let Some(event) = events.next().await {
                match event {
                    Event::CommandEnded => inbox.ledger(Input::CommandEnded { task }).await,
                    Event::Stuck(why) => inbox.ledger(Input::Stuck { task, why }).await,
                    Event::Gone(outcome, at) => {
                        let outcome = unless_signalled(
                            launcher.departure.as_ref(),
                            &launcher.files,
                            &local_task,
                            outcome,
                        )
                        .await;
                        launcher.record_end(&about, &outcome, at);
                        let outcome = launcher.explain(&local_task, outcome).await;
                        launcher.tell_if_unfit(&local_task, &outcome).await;
                        launcher.release_ports(task);
                        // The GPU first: the home may want it for its next job.
                        inbox.ledger(Input::Gone { task }).await;
                        if !local_task.gpus.is_empty() {
                            launcher.gpus.outdate();
                        }
                        table.ended(task);
                        events.progress.send_modify(|task| task.ended = Some((outcome, at)));
                        local_task.input.send_modify(TaskInput::close);
                        if local_task.keeping.lock().owed.has_filled_disk {
                            table.archive_early(&local_task).await;
                        }
                        table.archive_excess().await;
                        return;
                    }
                }
            }
            tracing::warn!(%task, "lost the connection to a running task; connecting again");
            table.begin(task);
            local_task.input.send_modify(TaskInput::close);
            about.lease.home = *local_task.home.lock();
            drop((events, local_task));
            launcher.reconnect(about).await;
        });
        local
    }

    fn record_end(&self, About { lease, .. }: &About, outcome: &Outcome, at: WallTime) {
        if lease.submitter.is_some_and(|submitter| submitter.is_preemptible())
            && outcome.has_requeue()
        {
            self.history.interrupt(lease.task);
        }
        match outcome.is_lost() {
            true => self.history.lose(lease.task, at),
            false => self.history.end(lease.task, at),
        }
    }

    /// A task without a supervisor.
    fn local_task(&self, about: &About, progress: watch::Receiver<Progress>) -> LocalTask {
        let record = &about.lease;
        LocalTask {
            task: record.task,
            home: Mutex::new(record.home),
            owner: record.owner.clone(),
            submitter: record.submitter.map(|submitter| submitter.node),
            job: record.array.unwrap_or(record.task.job),
            team: record.team.clone(),
            since: record.since,
            input: watch::Sender::default(),
            control: None,
            progress,
            unsaved: Unsaved::default(),
            files: self.files.clone(),
            archived: None,
            gpus: record.gpus.iter().map(|(uuid, _)| uuid.clone()).collect(),
            ended_because: OnceLock::new(),
            interrupted: OnceLock::new(),
            grace_secs: record.submitter.and_then(|submitter| submitter.lease_terms().grace_secs),
            sharing: Sharing::of(record),
            keeping: Mutex::new(about.keeping.clone()),
            gate: about
                .roles
                .as_ref()
                .and_then(|roles| roles.serves.clone())
                .map(Gate::new)
                .map(Arc::new),
        }
    }

    /// A task has begun to use more than its share of a GPU.
    pub(crate) async fn on_excess(&self, task: TaskId, why: String) {
        tracing::warn!(%task, "a task {why}");
        if !self.ends_over_share {
            return;
        }
        if let Ok(Some(local)) = self.table.find(task, &self.files).await {
            self.end(&local, Outcome::failed(format!("ended by its node: it {why}"))).await;
        }
    }

    /// Ends a task, which then has this outcome. Only the first one counts.
    pub(crate) async fn end(&self, local: &LocalTask, outcome: Outcome) {
        let _ = local.ended_because.set(outcome);
        local.stop(self.grace).await;
    }
}

/// Follows the processes that are left of a start that hung.
async fn follow_rest(mut left: Task, task: TaskId, files: TaskFiles, inbox: Inbox) {
    while let Some(event) = left.events.next().await {
        match event {
            Event::CommandEnded => {}
            Event::Stuck(why) => {
                let why = format!("a file system does not respond: {why}");
                inbox.ledger(Input::Stuck { task, why }).await;
            }
            Event::Gone(..) => inbox.ledger(Input::Gone { task }).await,
        }
    }
    files.forget(task).await;
}
