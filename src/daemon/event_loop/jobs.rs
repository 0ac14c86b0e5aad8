//! Performs the effects of this home's jobs: opens their streams with the first frame, stores their
//! records, tells their watchers. Finds jobs for users.

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::EventLoop;
use crate::api::{ApiError, Code, messages};
use crate::clock;
use crate::core::jobs::register::Register;
use crate::core::jobs::stream::First;
use crate::core::jobs::{self, JobRecord, JobSpec, JobState};
use crate::core::node::Input;
use crate::core::node::snapshot::JobSnapshot;
use crate::core::policy::Realm;
use crate::core::policy::files::user_of_files;
use crate::core::policy::temporary::JobUser;
use crate::core::service;
use crate::daemon::home::attachment::Attachment;
use crate::daemon::home::moving::OnTemporary;
use crate::daemon::home::{self, ORDERS_MAX, Order};
use crate::daemon::inbox::{Changes, Found, Lasting, Named, Request};
use crate::daemon::views;
use crate::model::compat::features::{Feature, Features};
use crate::model::compat::sentences::Sentence;
use crate::model::gang::{Rendezvous, Team, TeamNode};
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{JobId, NodeId};
use crate::model::mandate::Presented;
use crate::model::order::Order as _;
use crate::model::replica::Holders;
use crate::model::signed::Signed;
use crate::model::stream::Offer;
use crate::model::task::{TaskId, TaskSpec};
use crate::model::time::{Duration, Instant};
use crate::net::NetError;
use crate::spawn;
use crate::store::StoreWrite;

/// How long the record of an offer may take to be stored. The GPUs are reserved during this time.
const STORED_WITHIN: Duration = Duration::from_secs(5);

impl EventLoop {
    /// Writes the record that this node holds of a job, and then gives `stored` to the core.
    pub(super) fn store_register(&mut self, job: JobId, register: Box<Register>, stored: Input) {
        if let Some(Holders { nodes, before }) = register.replica().map(|it| &it.holders) {
            tracing::debug!(%job, holders = nodes.len(), former = before.len(), "holding a job");
        }
        let inbox = self.inbox.clone();
        let done = move || inbox.input_blocking(stored);
        self.store.write(StoreWrite::Register(job, Some(register)), Some(done));
        self.hold_files(job);
    }

    pub(super) fn perform_for_job(&mut self, effect: jobs::Effect) {
        match effect {
            jobs::Effect::Abandon { task } => self.order(task.job, Order::Abandon(task)),
            jobs::Effect::Acknowledge { task } => {
                if let Some(orders) = self.homes.remove(&task.job) {
                    // If there is no stream, the executor asks later.
                    let _ = orders.try_send(Order::Acknowledge);
                }
            }
            jobs::Effect::Attach { task, node } => {
                let record = self.node.jobs().find(task.job);
                let Some(JobRecord { spec, epoch, .. }) = record else { return };
                let first = First::Attach { epoch: *epoch, secret: spec.task_secret() };
                self.connect(task, node, first, None);
            }
            jobs::Effect::Changed(job) => self.on_job_changed(job),
            jobs::Effect::CloseStream(job) => drop(self.homes.remove(&job)),
            // The core handles these.
            jobs::Effect::AskEnd { .. }
            | jobs::Effect::Confirm(_)
            | jobs::Effect::Control(_)
            | jobs::Effect::Present(_) => {}
            jobs::Effect::FetchFiles(job) => self.fetch_files(job),
            jobs::Effect::Forget(job) => {
                self.watchers.forget(job);
                self.notifier.stop(job);
                // The job may have moved to another home, and this one may still list its needs.
                if self.streams.executor.launcher.files.needs.has_any_of(self.streams.me) {
                    self.plans_changed.notify_one();
                }
                self.changed_jobs.add(job);
                self.store.write(StoreWrite::ForgetJob(job), None::<fn()>);
                self.changed();
            }
            jobs::Effect::HomeConfirmed { task, at } => self.confirm_home(task, at),
            jobs::Effect::Offer { task, grant } => {
                self.offer(task, grant);
            }
            jobs::Effect::Stop { task, now } => self.order(task.job, Order::Stop { now }),
            jobs::Effect::Store(record) => {
                let (job, inbox) = (record.spec.id, self.inbox.clone());
                let ended = record.state.is_ended();
                let stored = Input::Job(jobs::Input::Stored { job, ended });
                let lasting = record.awaits_holders().then_some(Lasting::Stored(job));
                let done = move || {
                    inbox.input_blocking(stored);
                    lasting.into_iter().for_each(|it| inbox.tell_blocking(Request::Lasting(it)));
                };
                self.store.write(StoreWrite::Job(record), Some(done));
            }
        }
    }

    /// Says why a task could not get its files, if the command that sends them is suspended.
    fn suspended_sender(&self, command: &TaskSpec) -> Option<String> {
        let senders = &self.streams.executor.launcher.job_files.lenders;
        let project = command.files.as_ref().map(|files| files.manifest);
        let mut manifests = command.shared_manifests().chain(project);
        manifests
            .any(|manifest| senders.is_suspended(manifest))
            .then(|| Sentence::SenderSuspended.with(""))
    }

    /// Presents a grant to its node.
    fn offer(&mut self, task: TaskId, grant: Signed<Grant>) {
        let Some(record) = self.node.jobs().find(task.job) else { return };
        let spec = &record.spec;
        let Some(command) = &spec.task else { return };
        let node = grant.value().node;
        let report = self.node.directory().get(node).map(|entry| entry.report());
        // The core has checked the grant, unless the node's report is missing or has changed since.
        let needed = Features::lacked_by(report).needed_by(command, spec.batch.is_some());
        let lacks = needed.or(self.mandates_for(spec)).first_lacked_by(report);
        let why =
            lacks.map(|lacks| format!("it runs an earlier version of gpuvine, without {lacks}"));
        if let Some(why) = why.or_else(|| self.suspended_sender(command)) {
            let refusal = Refusal::CannotStart { why, elsewhere: true };
            let inbox = self.inbox.clone();
            spawn::task(async move {
                inbox.job(jobs::Input::Refused { task, refusal }).await;
            });
            return;
        }
        let offer = self.offer_of(record, command, grant);
        // If this daemon ends now, the next start has to know which node to ask.
        let stored = self.store.journaled();
        self.connect(task, node, First::Open(Box::new(offer)), Some(stored));
    }

    pub(super) fn offer_of(
        &self,
        record: &JobRecord,
        command: &TaskSpec,
        grant: Signed<Grant>,
    ) -> Offer {
        let (JobRecord { spec, epoch, .. }, task) = (record, record.task());
        Offer {
            grant,
            owner: spec.owner.clone(),
            name: spec.name.clone(),
            home_name: self.name.clone(),
            command: command.clone(),
            // Decided when there is a stream.
            follow: false,
            epoch: *epoch,
            is_from_elsewhere: spec.origin.is_some_and(|origin| origin != self.node.id()),
            mandate: self.mandate(task.job),
            secret: spec.task_secret(),
            asks: self.node.jobs().awaits_question(task),
            restarts: record.restarts(),
            batch: spec.batch.clone(),
            team: self.team(task.job),
            machine: spec.need.machine,
            waited_ms: self.waited_ms(record),
        }
    }

    /// How long a task has waited for GPUs: since its job was submitted, or its last attempt ended.
    fn waited_ms(&self, task: &JobRecord) -> Option<u64> {
        let jobs = self.node.jobs();
        let job = jobs.find(jobs.stored_with(task.spec.id))?;
        // The record does not say when it was released, or when the jobs before it have ended.
        if job.earlier.is_empty() && (job.spec.start.held || !job.spec.start.after.is_empty()) {
            return None;
        }
        // Nor when a replica was needed, or an element has given way.
        if job.spec.service().is_some()
            || task.spec.batch.as_ref().is_some_and(|batch| job.has_given_way(batch.first))
        {
            return None;
        }
        let since = job.earlier.last().map_or(job.spec.submitted, |earlier| earlier.at);
        let since = since.max(job.spec.start.begin.unwrap_or_default());
        Some(clock::wall().0.saturating_sub(since.0))
    }

    /// The jobs that have changed since the last call, or with `all` each job.
    pub(super) fn changed_jobs(&mut self, all: bool) -> Changes {
        let ids = self.changed_jobs.take().filter(|_| !all);
        let (node, now) = (&self.node, clock::now());
        let find = |id: &JobId| node.jobs().find(*id).filter(|record| !record.spec.is_part());
        let jobs = match &ids {
            Some(ids) => ids.iter().filter_map(find).map(|it| node.job_snapshot(it, now)).collect(),
            None => node.job_snapshots(now),
        };
        let with_limit = |mut job: JobSnapshot| {
            let record = find(&job.task.job);
            // Its home is gone, and this node only stores its record.
            job.is_copy |= record.is_none();
            let limit = record.and_then(|record| record.spec.task.as_ref()?.time_limit);
            (job, limit.map(|limit| limit.secs), record.and_then(|record| record.spec.origin))
        };
        Changes { jobs: jobs.into_iter().map(with_limit).collect(), ids }
    }

    /// The mandate of a task's job, if that was submitted on another node.
    pub(super) fn mandate(&self, task: JobId) -> Option<Presented> {
        let (me, jobs) = (self.node.id(), self.node.jobs());
        let record = jobs.find(jobs.stored_with(task)).filter(|it| it.spec.origin != Some(me))?;
        Some(Presented::new(record.mandate.clone()?, record.spec.secret, me))
    }

    /// Without mandates, a node would run a job as the user that this node's membership names,
    /// although the job belongs to another.
    fn mandates_for(&self, spec: &JobSpec) -> Features {
        let is_of_other = self.streams.own.user().is_some_and(|user| user != spec.owner);
        let is_from_elsewhere = spec.origin.is_some_and(|origin| origin != self.node.id());
        if is_of_other && is_from_elsewhere {
            Features::only(Feature::Mandates)
        } else {
            Features::default()
        }
    }

    /// Answers an executor that this node still is the home of a task.
    fn confirm_home(&mut self, task: TaskId, at: Instant) {
        let first = self.node.jobs().find(self.node.jobs().stored_with(task.job));
        let Some(rendezvous) = first.and_then(JobRecord::rendezvous) else {
            self.order(task.job, Order::Confirm(task, at, Rendezvous::default()));
            return;
        };
        // The tasks of several nodes start now. If this daemon ends, the next start has to know
        // that. If the disk is too slow, the nodes ask again.
        let (stored, orders) = (self.store.journaled(), self.home(task.job));
        spawn::task(async move {
            if stored.await.is_ok() {
                let _ = orders.send(Order::Confirm(task, at, rendezvous)).await;
            }
        });
    }

    fn on_job_changed(&mut self, job: JobId) {
        self.services.scalers.handle(service::Input::JobChanged(job), clock::now());
        self.changed_jobs.add(job);
        self.changed();
        self.carry(job);
        self.announce_data(job);
        self.announce_packages(job);
        self.follow_preflights(job);
        self.end_input_if_detached(job);
        self.keep_output_if_lasting(job);
        self.notifier.on_changed(job, &self.node);
        let record = self.node.jobs().find(job);
        if record.is_none_or(|record| record.spec.details().pipeline.is_some()) {
            self.plans_changed.notify_one();
        }
        let Some(record) = record else { return };
        if record.state.is_ended() && !self.node.is_stored(job) {
            // Its watchers are told when the end is stored.
            return;
        }
        let never_ran = match &record.state {
            // A job that was lost before it started has no node to notify.
            JobState::Ended { place, .. } => place.is_none(),
            state => state.is_ended(),
        };
        let now = clock::now();
        self.watchers.tell(job, |element| match element {
            Some(index) => self.node.element_snapshot(job, index, None, now),
            None => Some(self.node.job_snapshot(record, now)),
        });
        if never_ran {
            self.homes.remove(&job);
        }
    }

    /// Opens a stream to a node when the records that it depends on are `stored`.
    fn connect(
        &mut self,
        task: TaskId,
        node: NodeId,
        first: First,
        stored: Option<oneshot::Receiver<()>>,
    ) {
        let (streams, inbox) = (self.streams.clone(), self.inbox.clone());
        let orders = self.home(task.job);
        let is_new = matches!(first, First::Open(_));
        let Some(JobRecord { spec, .. }) = self.node.jobs().find(task.job) else { return };
        let me = self.node.id();
        let avoids_temporary = spec.details().all_requirements().avoids_temporary;
        let user = JobUser::new((spec.account_on(me), &spec.owner), avoids_temporary);
        let secret = spec.task_secret();
        let member = spec.in_mesh.then(|| spec.owner.clone());
        let of_files = user_of_files(member, &spec.owner, spec.origin.unwrap_or(me));
        let whose = (spec.owner.clone(), of_files);
        spawn::task(async move {
            // An expired grant is not presented: the controller may have granted its GPUs again.
            let limit = match &first {
                First::Open(offer) => Duration::from_millis(u64::from(offer.grant.value().ttl_ms)),
                First::Attach { .. } => Duration::MAX,
            };
            let stored = async {
                match stored {
                    Some(stored) => matches!(timeout(STORED_WITHIN, stored).await, Ok(Ok(()))),
                    None => true,
                }
            };
            let (is_stored, stream) = tokio::join!(stored, timeout(limit, streams.open(node)));
            if !is_stored {
                tracing::warn!(%task, "a job has to wait: this node's disk is full or too slow");
                inbox.job(jobs::Input::NotOffered { task }).await;
                return;
            }
            match stream.unwrap_or(Err(NetError::Timeout)) {
                Ok(stream) => {
                    let role = streams.executor.members.temporary_role(node);
                    // A temporary node has no right to run tasks, unless the job may go there.
                    let needs_right =
                        is_new && !role.as_ref().is_some_and(|role| user.may_go_to(role));
                    let temporary = role.map(|_| OnTemporary { node, task, secret, whose });
                    let refusal = if needs_right { streams.refusal(node) } else { None };
                    match refusal {
                        // As if the node had refused: the controller chooses another.
                        Some(refusal) => inbox.job(jobs::Input::Refused { task, refusal }).await,
                        // The job may have ended in the meantime.
                        None => {
                            let connected = Order::Connected { task, stream, first, temporary };
                            let _ = orders.send(connected).await;
                        }
                    }
                }
                Err(error) => {
                    let why = error.to_string();
                    inbox.job(jobs::Input::Unreachable { task, why }).await;
                }
            }
        });
    }

    pub(super) fn order(&mut self, job: JobId, order: Order) {
        // The queue has room for all orders of one job. If not, the user or the core repeats it.
        if let Err(error) = self.home(job).try_send(order) {
            tracing::debug!(%job, %error, "dropped an order for a job");
        }
    }

    /// The task that moves a job's bytes. Without a user, it is started at the first order.
    fn home(&mut self, job: JobId) -> mpsc::Sender<Order> {
        match self.homes.get(&job).filter(|orders| !orders.is_closed()) {
            Some(orders) => orders.clone(),
            None => {
                let record = self.node.jobs().find(job);
                // Only the first of several tasks gets the input.
                let is_alone = |record: &JobRecord| record.spec.detached || record.spec.is_part();
                let has_terminal =
                    |record: &JobRecord| record.spec.task.as_ref().is_none_or(|task| task.terminal);
                let attachment = match record {
                    Some(record) if is_alone(record) => Attachment::detached(),
                    // A command would take the end of a part of its input for the end of the whole.
                    Some(record) if record.is_lasting() || !has_terminal(record) => {
                        Attachment::with_open_input()
                    }
                    _ => Attachment::awaited(),
                };
                self.start_home(job, attachment)
            }
        }
    }

    pub(super) fn start_home(&mut self, job: JobId, attachment: Attachment) -> mpsc::Sender<Order> {
        let (orders, receiver) = mpsc::channel(ORDERS_MAX);
        let streams = Some(self.streams.clone());
        spawn::task(home::run(attachment, receiver, self.inbox.clone(), streams));
        self.homes.insert(job, orders.clone());
        orders
    }

    /// Finds a job by its id or the start of it.
    pub(super) fn find(&mut self, prefix: &str) -> Result<Found, ApiError> {
        let is_of_user =
            |id: &JobId| self.node.jobs().find(*id).is_some_and(|it| !it.spec.is_part());
        if let Some(found) = prefix.parse().ok().filter(is_of_user).and_then(|id| self.watch(id)) {
            return Ok(found);
        }
        let ids = self.jobs_of_users().map(|record| record.spec.id);
        let found: Vec<JobId> = ids.filter(|id| id.is_meant_by(prefix)).collect();
        if found.len() > 1 {
            return Err(views::ambiguous(prefix, &found));
        }
        found.first().and_then(|id| self.watch(*id)).ok_or_else(|| {
            Code::NoSuchJob
                .error(format!("there is no job `{prefix}` on this node"))
                .hint("run `gpuvine jobs` to list your jobs")
        })
    }

    /// The jobs with this name or script, latest last.
    pub(super) fn named(&self, name: &str) -> Vec<Named> {
        let named = self.jobs_of_users().filter(|JobRecord { spec, .. }| {
            spec.name == name || spec.command_line.as_ref().is_some_and(|it| it.runs_script(name))
        });
        let mut named: Vec<&JobRecord> = named.collect();
        named.order_by_key(|record| record.spec.submitted);
        let view = |record: &JobRecord| Named {
            id: record.spec.id,
            owner: record.spec.owner.clone(),
            realm: Realm::new(record.spec.in_mesh, record.spec.origin, self.node.id()),
            is_ended: record.state.is_ended(),
            is_script: record.spec.name != name,
        };
        named.into_iter().map(view).collect()
    }

    pub(super) fn watch(&mut self, id: JobId) -> Option<Found> {
        let job = self.node.job_snapshot(self.node.jobs().find(id)?, clock::now());
        Some(Found { changes: self.watchers.watch((id, None), job.clone()), job })
    }

    /// Finds an element of an array, or one of its attempts.
    pub(super) fn element(
        &mut self,
        array: JobId,
        index: u32,
        attempt: Option<u64>,
    ) -> Result<Found, ApiError> {
        let now = clock::now();
        let job = self.node.element_snapshot(array, index, attempt, now);
        let job = job.ok_or_else(|| {
            let whole = self.node.jobs().find(array).map(|it| self.node.job_snapshot(it, now));
            let why = whole.map(|whole| messages::no_part(&whole, index));
            Code::NoSuchElement.error(why.unwrap_or_else(|| format!("no job {array}")))
        })?;
        if attempt.is_some() {
            return Ok(Found { changes: watch::channel(job.clone()).1, job });
        }
        Ok(Found { changes: self.watchers.watch((array, Some(index)), job.clone()), job })
    }

    fn jobs_of_users(&self) -> impl Iterator<Item = &JobRecord> {
        self.node.jobs().iter()
    }

    /// What a task has to know about the others, if its job runs on several nodes.
    fn team(&self, task: JobId) -> Option<Team> {
        let jobs = self.node.jobs();
        let (job, rank) = jobs.find(task)?.spec.member()?;
        let node = |record: &JobRecord| {
            let JobState::Starting { grant } = &record.state else { return None };
            let report = self.node.directory().get(grant.node).map(|entry| entry.report());
            Some(TeamNode {
                task: Some((grant.node, grant.attempt_id().task(0))),
                name: grant.node_name.clone(),
                addresses: report.map(|report| report.addresses.clone()).unwrap_or_default(),
                gpus: u32::try_from(grant.gpus.len()).unwrap_or(u32::MAX),
            })
        };
        let all = jobs.find(job).into_iter().chain(jobs.other_tasks(job));
        Some(Team { job, rank, nodes: all.map(node).collect::<Option<_>>()? })
    }
}
