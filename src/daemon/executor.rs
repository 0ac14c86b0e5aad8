//! Serves task streams on the node that runs the task: one tokio task for each stream.
//!
//! Nothing here decides whether a GPU is free (the ledger does) or keeps a process alive (its
//! supervisor does). A stream that breaks takes nothing with it: the next one finds the task in the
//! [`Table`](self::local_tasks::Table).

mod access;
mod accompany;
mod change;
pub(super) mod departure;
pub(super) mod disk_watch;
mod edits;
pub(super) mod folder;
pub(super) mod gate;
pub(super) mod gpu_watch;
mod grace;
mod in_place;
mod inheriting;
mod kept;
pub(super) mod launch;
pub(super) mod lending;
pub(super) mod local_tasks;
pub(super) mod metrics;
pub(super) mod moving;
mod owner;
pub(super) mod share_limits;
mod sharing;
mod stages;
pub(super) mod starting;
pub(super) mod team;
mod transfer;
pub(super) mod writeback;

use std::sync::Arc;

use self::accompany::Early;
use self::launch::{Launcher, LocalOffer};
use self::local_tasks::LocalTask;
use self::owner::Owner;
use self::transfer::Transfer;
use super::inbox::Request;
use super::mesh::admission::AdmissionPolicy;
use crate::clock;
use crate::core::executor::input::TaskInput;
use crate::core::executor::ledger::{self, Trace};
use crate::core::executor::stream::{ExecutorStream, Order};
use crate::core::node::Input;
use crate::core::policy::{Action, Principal, Rights};
use crate::model::array::BATCH_TIME;
use crate::model::control::UNACKNOWLEDGED_MAX;
use crate::model::grant::Refusal;
use crate::model::id::NodeId;
use crate::model::limits::ENDED_MAX;
use crate::model::mandate::Submitter;
use crate::model::replica::TaskHome;
use crate::model::service_call::Pass;
use crate::model::sharing::Run;
use crate::model::signed::Signed;
use crate::model::stream::{
    Frame, Latest, Offer, Offsets, Output, Progress, ProtocolError, ToExecutor, ToHome,
};
use crate::model::task::{Outcome, TaskId};
use crate::model::terms::{LEAST_RUN, LeaseTerms};
use crate::model::time::Duration;
use crate::spawn;
use crate::wire::stream::{Ends, StreamError, TaskStream, split};

/// How long a stream may take to name its purpose.
const FIRST_MESSAGE_WITHIN: Duration = Duration::from_secs(30);

/// How often homes are asked for missing acknowledgements. Each is sent once, on the stream of its
/// task, and may be lost with it.
const REMIND_EVERY: Duration = Duration::from_secs(30);

/// The node at the other end of a stream.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) node: NodeId,
    pub(crate) rights: Rights,
    /// The user who owns its jobs, if its membership names one.
    pub(crate) user: Option<String>,
}

impl Caller {
    pub(super) fn may(&self, action: Action<'_>) -> bool {
        Principal::Peer(self.node, self.rights).may(action)
    }
}

/// What the executor passes on to `daemon/services.rs`.
pub(crate) enum ForServices {
    /// With the bytes of its first frame.
    Stream(Caller, bytes::Bytes, Ends),
    Task(Arc<LocalTask>, launch::services::Roles),
    /// Starts a service that a task will call. The answer says why it has no replica yet.
    Wake(Signed<Pass>, tokio::sync::oneshot::Sender<Option<String>>),
}

/// How serving a stream ended.
type Served = Result<(), StreamError>;

/// The fields of [`ToExecutor::View`].
struct View {
    task: TaskId,
    wanted: [Option<u64>; 2],
    follow: bool,
    latest: Option<Latest>,
    to: Option<Offsets>,
    element: Option<u32>,
    secret: u64,
}

/// What serving a stream needs.
#[derive(Clone, Debug)]
pub(crate) struct Executor {
    pub(crate) launcher: Arc<Launcher>,
    /// Checks the credentials in mandates.
    pub(super) members: Arc<AdmissionPolicy>,
    pub(super) read_outputs: metrics::ReadOutputs,
}

impl Executor {
    /// Serves one stream to its end.
    pub(crate) async fn serve(self, caller: Caller, stream: TaskStream) {
        let (mut reader, writer) = split(stream);
        let first = tokio::time::timeout(FIRST_MESSAGE_WITHIN, reader.next::<ToExecutor>());
        let end = match first.await {
            Ok(Ok(Frame::Control(first))) => {
                Box::pin(self.answer(&caller, first, (reader, writer))).await
            }
            Ok(Ok(Frame::Data { bytes, .. })) => {
                let stream = ForServices::Stream(caller.clone(), bytes, (reader, writer));
                self.launcher.for_services.send(stream).await.map_err(|_| StreamError::Closed)
            }
            Ok(Err(error)) => Err(error),
            Err(_elapsed) => Err(ProtocolError("no first message").into()),
        };
        if let Err(error) = end {
            tracing::debug!(peer = ?caller.node, %error, "a task stream ended");
        }
    }

    /// Whether the other end is a temporary node. It knows the secrets of the jobs that it has run,
    /// but is never their home.
    fn is_temporary(&self, caller: &Caller) -> bool {
        self.members.temporary_role(caller.node).is_some()
    }

    fn takes_tasks(&self, caller: &Caller) -> bool {
        caller.may(Action::RunTasks) || self.is_temporary(caller)
    }

    async fn answer(&self, caller: &Caller, first: ToExecutor, ends: Ends) -> Served {
        let is_for_any_node = matches!(first, ToExecutor::Access { .. } | ToExecutor::Figures);
        if !is_for_any_node && self.is_temporary(caller) {
            return Err(ProtocolError("a temporary node as a home").into());
        }
        match first {
            ToExecutor::Access { task, to, secret } => {
                self.access(caller, (task, secret), to, ends).await
            }
            ToExecutor::Change { task, change, secret } => {
                end_with(ends, &self.change(caller, (task, secret), change).await).await
            }
            ToExecutor::Open(offer) => self.open(caller, offer, ends).await,
            ToExecutor::Attach { task, follow, epoch, secret } => {
                let home = TaskHome { node: caller.node, epoch, secret };
                self.attach(home, task, follow, ends).await
            }
            ToExecutor::Files { tasks } => end_with(ends, &self.files(caller, tasks).await?).await,
            ToExecutor::View { task, stdout, stderr, follow, tail, since, to, element, secret } => {
                let (wanted, latest) = ([stdout, stderr], Latest::new(tail, since));
                let view = View { task, wanted, follow, latest, to, element, secret };
                self.view(caller, view, ends).await
            }
            ToExecutor::Figures => match self.launcher.gpus.recent().await {
                Some(figures) => end_with(ends, &ToHome::Figures(figures)).await,
                // A GPU driver that does not answer is no reason to wait.
                None => Ok(()),
            },
            ToExecutor::Sees { folder, token, owner } => {
                let sees = self.sees(caller, &folder, token, &owner).await;
                end_with(ends, &ToHome::Sees(sees)).await
            }
            ToExecutor::Acknowledge
            | ToExecutor::HomeConfirmed { .. }
            | ToExecutor::StdinEof
            | ToExecutor::Stop { .. } => Err(ProtocolError("an order as the first message").into()),
        }
    }

    /// Refuses an offer that contradicts itself, or names the job of another home.
    async fn check(&self, offer: &Offer, task: TaskId, home: &TaskHome) -> Option<Refusal> {
        if offer.batch.as_ref().is_some_and(|batch| !batch.is_valid())
            || offer.team.as_ref().is_some_and(|team| !team.is_valid())
        {
            let why = "it is not a part of its job".to_owned();
            return Some(Refusal::CannotStart { why, elsewhere: false });
        }
        // Anybody can name any job. The files and the outcome of its task must stay.
        let known = match self.find(task).await {
            Ok(known) => known?,
            Err(error) => {
                let why = format!("the node cannot read its records: {error}");
                return Some(Refusal::CannotStart { why, elsewhere: true });
            }
        };
        let is_of_other = !known.home.lock().has_successor(home);
        is_of_other.then_some(Refusal::OldAttempt { latest: task.attempt })
    }

    fn for_ledger(&self, offer: &Offer, owner: &Owner, home: TaskHome) -> ledger::Offer {
        // Each element of a batch has the whole time limit, but none starts after `BATCH_TIME`.
        let before = if offer.batch.is_some() { BATCH_TIME } else { Duration::ZERO };
        let least_run = self.launcher.extra.least_run_time.unwrap_or(LEAST_RUN);
        // A home of 0.4.0 may send several elements, of which only the last could be repeated.
        let is_single = offer.batch.as_ref().is_none_or(|batch| batch.count == 1);
        let command = offer.command.measured_command().filter(|_| is_single);
        let run = command.map(|command| Run::new(command, offer.restarts));
        let terms =
            LeaseTerms::new(offer.command.grace_secs(), least_run, offer.restarts).with_run(run);
        let rest = (before + self.launcher.grace_of(terms.grace_secs)).as_secs();
        let max_secs = offer.command.time_limit.map(|limit| limit.secs.saturating_add(rest));
        ledger::Offer {
            // Each offer is answered before the next one, so their numbers do not matter.
            offer: 0,
            home,
            may_submit: owner.may_submit,
            submitter: owner
                .submitter
                .map(|submitter| Submitter { terms: terms.into(), ..submitter }),
            forbidden: owner.refusal.clone(),
            grant: offer.grant.clone(),
            owner: offer.owner.clone(),
            name: offer.name.clone(),
            follows: None,
            at: clock::wall(),
            max_secs,
            array: offer.part_of(),
            machine: offer.machine,
        }
    }

    async fn open(&self, caller: &Caller, mut offer: Offer, mut ends: Ends) -> Served {
        let owner = Owner::of(&offer, caller, |node, proof| self.members.recognize(node, proof));
        offer.owner.clone_from(&owner.name);
        let notice = self.cap_grace(&mut offer.command, &owner);
        let task = offer.grant.value().attempt_id().task(0);
        let has_others = offer.team.is_some();
        let home = TaskHome { node: caller.node, epoch: offer.epoch, secret: offer.secret };
        if let Some(refusal) = self.check(&offer, task, &home).await {
            return end_with(ends, &ToHome::Refused(refusal)).await;
        }
        if !offer.grant.value().gpus.is_empty() {
            // Another program may have taken one since the last look.
            self.launcher.gpus.look(false).await;
        }
        let mut offered = Box::new(self.for_ledger(&offer, &owner, home));
        if offered.forbidden.is_none() {
            let has_gpus = !offer.grant.value().gpus.is_empty();
            offered.forbidden =
                self.launcher.refusal_for_now(&offer, &owner.cache_user, has_gpus).await;
        }
        let follow = offer.follow.then(Offsets::default);
        let answer = self.launcher.inbox.ask(|reply| Request::Offer { offer: offered, reply });
        let mut early = Early::default();
        let started = match answer.await.ok_or(StreamError::Closed)? {
            ledger::Effect::Accept { lease, gpus, .. } => {
                let starting = self.launcher.table.begin(lease.task);
                let takes_time = offer.command.files.is_some() || offer.start_limit().is_some();
                starting.ask_early(&offer);
                let user = owner.cache_user;
                let gpu_facts = self.launcher.gpus.facts(&gpus);
                let offer =
                    LocalOffer { offer, gpus, gpu_facts, user, notice, executor: self.clone() };
                let launch = Arc::clone(&self.launcher).launch(lease, offer, Arc::clone(&starting));
                match takes_time {
                    // It must go on if this stream is lost.
                    true => {
                        let started = early.accompany(&starting, spawn::task(launch), &mut ends);
                        let started = started.await;
                        if started.is_err() && has_others {
                            // Its home starts none of them.
                            starting.stop();
                        }
                        started?.map_err(|_| StreamError::Closed)?
                    }
                    false => launch.await,
                }
            }
            ledger::Effect::Refuse { refusal, .. } => Err(refusal),
            // The answer to an earlier offer was lost: starting is idempotent. A task that is being
            // started is not in the table yet.
            ledger::Effect::Resume { .. } => self.wait(task, &mut early, &mut ends).await?,
            // Never an answer.
            ledger::Effect::Changed | ledger::Effect::Exceeds { .. } => {
                return Err(StreamError::Closed);
            }
        };
        match started {
            Ok(task) => {
                let answer = ToHome::Accepted { since: task.since };
                let stream = ExecutorStream::home(answer, follow);
                self.follow(task, home, stream, ends, early).await
            }
            Err(refusal) => {
                tracing::debug!(?refusal, "refusing a grant");
                end_with(ends, &ToHome::Refused(refusal)).await
            }
        }
    }

    async fn attach(
        &self,
        home: TaskHome,
        task: TaskId,
        follow: Option<Offsets>,
        mut ends: Ends,
    ) -> Served {
        let ended = self.find(task).await?;
        // The ledger is asked too, so that it cannot accept an offer of this attempt that is still
        // on its way after the home was told that the task is unknown.
        let trace = |reply| Request::Trace { task, home, reply };
        let trace = self.launcher.inbox.ask(trace).await.ok_or(StreamError::Closed)?;
        let mut early = Early::default();
        let found = match (trace, ended) {
            (Trace::Leased, _) => match self.wait(task, &mut early, &mut ends).await? {
                Ok(found) => Some(found),
                Err(refusal) => return end_with(ends, &ToHome::Refused(refusal)).await,
            },
            (_, Some(ended)) => Some(ended),
            (Trace::GivenUp, None) => return self.report_given_up(task, ends).await,
            (Trace::Nothing, None) => self.find(task).await?,
        };
        let Some(found) = found.filter(|found| found.home.lock().has_successor(&home)) else {
            return end_with(ends, &ToHome::Unknown).await;
        };
        let before = *found.home.lock();
        if !found.home.lock().accept(&home) {
            // It was replaced and will find out. It must not take the task for unknown.
            return Err(StreamError::Closed);
        }
        if before != home && found.control.is_some() {
            self.launcher.files.change_home(task, home).await?;
        }
        let answer = ToHome::Attached {
            since: found.since,
            stdin_taken: found.progress.borrow().input_taken,
            stdin_received: found.input.borrow().received(),
        };
        self.follow(found, home, ExecutorStream::home(answer, follow), ends, early).await
    }

    /// A home asks for a task whose outcome is not kept any more.
    async fn report_given_up(&self, task: TaskId, (mut reader, mut writer): Ends) -> Served {
        let why = "its outcome was kept for its home for as long as there was space".to_owned();
        let ended = ToHome::Ended { outcome: Outcome::Lost { why }, at: clock::wall() };
        writer.message(&ended).await?;
        // Orders for the task may come before the acknowledgement.
        while reader.next::<ToExecutor>().await? != Frame::Control(ToExecutor::Acknowledge) {}
        self.launcher.inbox.ledger(ledger::Input::Acknowledged { task }).await;
        Ok(())
    }

    /// Serves a home until it has recorded how the task ended.
    async fn follow(
        &self,
        task: Arc<LocalTask>,
        home: TaskHome,
        stream: ExecutorStream,
        ends: Ends,
        early: Early,
    ) -> Served {
        let limit = task.control.as_ref().and_then(|control| control.contact_limit);
        let mut transfer = Transfer::new(Arc::clone(&task), stream.keep_contact(limit), ends);
        transfer.receive_first(early);
        while let Some(order) = transfer.next().await? {
            if !task.home.lock().accept(&home) {
                // It was replaced while this stream was open.
                return Err(StreamError::Closed);
            }
            match order {
                Order::HomeConfirmed(at) => {
                    if let Some(control) = &task.control {
                        // Fails if the task has ended, or the daemon is about to reconnect to it.
                        let _ = control.home_confirmed(at.min(clock::now())).await;
                    }
                }
                Order::Input(offset, bytes) => {
                    let mut pushed = Ok(());
                    task.input.send_modify(|input| pushed = input.push(offset, &bytes));
                    pushed?;
                }
                Order::InputEnd => task.input.send_modify(TaskInput::end),
                Order::Stop { now } => {
                    let grace =
                        if now { Duration::ZERO } else { self.launcher.grace_of(task.grace_secs) };
                    task.stop(grace).await;
                }
                Order::Acknowledge => {
                    self.on_acknowledged(&task).await;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn on_acknowledged(&self, task: &LocalTask) {
        self.launcher.inbox.ledger(ledger::Input::Acknowledged { task: task.task }).await;
        self.launcher.table.acknowledged(task).await;
    }

    /// A home answers [`Self::remind`]. Only tasks in memory are looked up, so that members cannot
    /// cause work here.
    pub(crate) async fn acknowledge(&self, home: NodeId, tasks: Vec<TaskId>) {
        for task in self.launcher.table.waiting_for(home, &tasks) {
            match task.awaits_input() {
                true => task.input.send_modify(TaskInput::abandon),
                false => self.on_acknowledged(&task).await,
            }
        }
    }

    /// Asks homes about tasks that wait for them, for as long as the daemon runs.
    pub(crate) async fn remind(self) {
        loop {
            for (home, tasks) in self.launcher.table.waiting() {
                let tasks = tasks.iter().take(UNACKNOWLEDGED_MAX).map(|local| local.task);
                self.launcher.inbox.input(Input::Unacknowledged(home, tasks.collect())).await;
            }
            tokio::time::sleep(REMIND_EVERY).await;
        }
    }

    /// Waits for a task that has a lease, or for the reason why it cannot start.
    async fn wait(
        &self,
        task: TaskId,
        early: &mut Early,
        ends: &mut Ends,
    ) -> Result<Result<Arc<LocalTask>, Refusal>, StreamError> {
        let table = &self.launcher.table;
        let Some(starting) = table.starting(task) else {
            return Ok(Ok(table.wait(task).await.ok_or(StreamError::Closed)?));
        };
        let started = early.accompany(&starting, table.wait(task), ends).await?;
        started
            .map_or_else(|| starting.refusal().map(Err).ok_or(StreamError::Closed), |it| Ok(Ok(it)))
    }

    async fn find(&self, task: TaskId) -> std::io::Result<Option<Arc<LocalTask>>> {
        self.launcher.table.find(task, &self.launcher.files).await
    }

    /// Which of a home's tasks had their files removed, and why.
    async fn files(&self, caller: &Caller, mut tasks: Vec<TaskId>) -> std::io::Result<ToHome> {
        // No home remembers more. Any member can send such lists.
        tasks.truncate(ENDED_MAX);
        tasks.shrink_to_fit();
        // Not only a task's home asks: also the laptop that follows its job, and later homes.
        let (node, sees_jobs) = (caller.node, caller.may(Action::SeeJobs));
        let removed =
            self.launcher.files.removed(tasks, move |it| sees_jobs || it.home.node == node);
        Ok(ToHome::Files { removed: removed.await? })
    }

    async fn view(&self, caller: &Caller, view: View, mut ends: Ends) -> Served {
        let View { task, mut wanted, follow, latest, mut to, element, secret } = view;
        // After a restart the supervisor may not have answered yet.
        let found = tokio::select! {
            running = self.launcher.table.wait(task) => match running {
                Some(running) => Some(running),
                None => self.find(task).await?,
            },
            end = ends.0.next::<ToExecutor>() => return end.map(drop),
        };
        let knows = |found: &LocalTask| Action::AccessTask { home: *found.home.lock(), secret };
        let Some(found) = found.filter(|found| caller.may(knows(found))) else {
            return end_with(ends, &ToHome::Unknown).await;
        };
        if !found.is_open_to(caller.node, secret) {
            // It may be a new home that has yet to attach. It then asks again.
            return Err(StreamError::Closed);
        }
        if let Some(why) = found.removed() {
            return end_with(ends, &ToHome::Removed { why: why.to_owned() }).await;
        }
        let range = element.and_then(|number| element_output(&found.progress.borrow(), number));
        if let Some((start, end)) = range {
            let after = |at: Option<u64>, output| at.map(|at| at.max(start.get(output)));
            wanted = Output::ALL.map(|output| after(wanted[output as usize], output));
            to = Some(end);
        }
        let start = match latest {
            None => range.map(|(start, _)| start),
            Some(part) => Some(found.latest(part, to).await?),
        };
        let stream = ExecutorStream::viewer(wanted, start, follow);
        let mut transfer = Transfer::new(found, stream, ends).up_to(to);
        // A viewer orders nothing; if something arrives, the viewer is gone.
        let end = transfer.next().await;
        transfer.close().await;
        end.map(drop)
    }
}

/// Where the output of an element of an ended batch starts and ends.
fn element_output(task: &Progress, number: u32) -> Option<(Offsets, Offsets)> {
    let (Outcome::Batch { ended }, _) = task.ended.as_ref()? else { return None };
    let end =
        |at: usize| ended.get(at).map(|end| Offsets { stdout: end.stdout, stderr: end.stderr });
    let number = number as usize;
    Some((number.checked_sub(1).and_then(end).unwrap_or_default(), end(number)?))
}

/// Sends the only answer and closes the stream.
async fn end_with((_, mut writer): Ends, answer: &ToHome) -> Served {
    writer.message(answer).await?;
    writer.close().await;
    Ok(())
}
