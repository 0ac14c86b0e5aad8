//! The event loop: passes inputs to the core and performs its effects.
//!
//! One task, no locks. It never waits: slow work runs in other tasks, which report back through the
//! inbox.

mod adoption;
mod files;
mod jobs;
mod lasting;
mod network;
mod preflight;
mod servers;
mod services;
mod status;
mod submission;
mod trace;
mod warnings;

use std::collections::{BTreeMap, HashMap};
use std::str::FromStr as _;
use std::sync::Arc;

use libp2p::Multiaddr;
use rand::rngs::ChaCha12Rng;
use tokio::sync::{Notify, mpsc, oneshot, watch};

pub(super) use self::services::OwnServices;
pub(super) use self::submission::job_secrets;
use super::ended::Ended;
use super::home::Order;
use super::home::attachment::UserInput;
use super::home::notifier::Notifier;
use super::home::watchers::Watchers;
use super::http::RemoteClient;
use super::inbox::{Inbox, Request, Which};
use super::links::Links;
use super::mesh::diagnostics::Diagnostics;
use super::mesh::member_filter::MemberFilter;
use super::mesh::members::Members;
use super::mesh::user_limits;
use super::streams::Streams;
use super::watch::job_feed::ChangedJobs;
use crate::api::messages;
use crate::auth::Expulsion;
use crate::clock;
use crate::core::executor::ledger;
use crate::core::node::LaterEffect;
use crate::core::node::{Effect, Input, Node};
use crate::model::id::JobId;
use crate::model::outbox::Outbox;
use crate::model::replica::TaskHome;
use crate::model::signed::Signed;
use crate::model::task::TaskId;
use crate::model::time::{Duration, Instant, WallTime, earliest};
use crate::net::Event;
use crate::spawn;
use crate::store::{Store, StoreWrite};

/// How long changes of members are collected before they are written to disk.
const KEEP_AFTER: Duration = Duration::from_millis(50);

/// Time between two writes of the members if nothing changes.
const KEEP_SELDOM: Duration = Duration::from_hours(24);

/// The event loop of one node.
pub(super) struct EventLoop {
    pub(super) node: Node,
    pub(super) streams: Streams,
    pub(super) store: Arc<Store>,
    pub(super) inbox: Inbox,
    /// This node's name.
    pub(super) name: String,
    /// What moves the bytes of each job that has not ended, if it has a user or a task.
    pub(super) homes: HashMap<JobId, mpsc::Sender<Order>>,
    pub(super) member_filter: MemberFilter,
    pub(super) rng: ChaCha12Rng,
    /// What the secrets of jobs are derived from.
    pub(super) job_secrets: [u8; 32],
    pub(super) mesh: String,
    pub(super) started: Instant,
    pub(super) diagnostics: Diagnostics,
    /// The open links and failed dials, for code that opens streams.
    pub(super) links: watch::Sender<Links>,
    /// Requests of other nodes to the API.
    pub(super) remote_clients: mpsc::Sender<RemoteClient>,
    /// Incremented on every change, for requests that wait for one.
    pub(super) changes: watch::Sender<u64>,
    pub(super) watchers: Watchers,
    pub(super) changed_jobs: ChangedJobs,
    pub(super) notifier: Notifier,
    /// The URL of this node's metrics, if it serves them.
    pub(super) metrics: Option<String>,
    /// The running tasks whose results the next attempts of their jobs get.
    pub(super) carried: BTreeMap<JobId, TaskId>,
    /// Wakes the task that tells nodes what the jobs of this home need.
    pub(super) plans_changed: Arc<Notify>,
    /// The nodes that were asked to install the packages of a job. Dropping a sender ends that.
    pub(super) installing: BTreeMap<JobId, BTreeMap<crate::model::id::NodeId, oneshot::Sender<()>>>,
    pub(super) preflights: preflight::Preflights,
    /// Who presents the grant that the ledger is checking. It answers before the next input.
    pub(super) offer: Option<oneshot::Sender<ledger::Effect>>,
    /// The members as stored on disk, and when to compare them again.
    pub(super) members: Members,
    pub(super) keep_at: Option<Instant>,
    /// Whether it hands its jobs over, and leaves at the next request.
    pub(super) is_leaving: bool,
    pub(super) services: OwnServices,
}

/// What the event loop handles next.
enum Next {
    Deadline,
    Event(Event),
    Request(Request),
}

/// Waits for the next event, request or deadline.
///
/// # Errors
/// If the network task has failed: the daemon could neither send nor receive.
async fn next(
    events: &mut mpsc::Receiver<Event>,
    requests: &mut mpsc::Receiver<Request>,
    deadline: Option<Instant>,
) -> Result<Next, Ended> {
    tokio::select! {
        event = events.recv() => event.map(Next::Event).ok_or(Ended::Network),
        Some(request) = requests.recv() => Ok(Next::Request(request)),
        () = clock::sleep_until(deadline) => Ok(Next::Deadline),
    }
}

impl EventLoop {
    /// Runs until the node has left the mesh.
    ///
    /// `known` are the tasks and jobs that the previous daemon left. They are handled first, so
    /// that a node that asks about one of them does not hear that it is unknown.
    ///
    /// # Errors
    /// If the daemon has to end because of a failure.
    pub(super) async fn run(
        mut self,
        mut events: mpsc::Receiver<Event>,
        mut requests: mpsc::Receiver<Request>,
        known: Vec<Input>,
    ) -> Result<(), Ended> {
        spawn::task(self.streams.executor.clone().remind());
        let (streams, changed) = (self.streams.clone(), Arc::clone(&self.plans_changed));
        spawn::task(super::home::needed_results::run(streams, self.inbox.clone(), changed));
        self.prove();
        self.send_loan();
        self.send_rules();
        known.into_iter().for_each(|input| self.input(input));
        self.recall_services();
        let held: Vec<JobId> = self.node.replicas().all_files().map(|(job, _)| job).collect();
        held.into_iter().for_each(|job| self.hold_files(job));
        loop {
            self.steer_services();
            let deadline =
                earliest([self.node.deadline(), self.keep_at, self.services.scalers.deadline()]);
            match next(&mut events, &mut requests, deadline).await? {
                Next::Event(event) => self.on_event(event)?,
                Next::Request(Request::Leave(jobs_left)) => {
                    if !self.begin_hand_over(jobs_left) {
                        break;
                    }
                }
                Next::Request(request) => self.on_request(request),
                Next::Deadline => self.on_deadline(),
            }
        }
        self.keep_peers();
        self.input(Input::Leave);
        // The swarm may be waiting for room in this queue; it could not handle the stop.
        drop(events);
        self.streams.net.stop().await;
        Ok(())
    }

    fn on_deadline(&mut self) {
        self.input(Input::Deadline);
        if self.keep_at.is_some_and(|at| at <= clock::now()) {
            self.keep_at = Some(clock::now() + KEEP_SELDOM);
            self.keep_peers();
        }
    }

    /// Passes one input to the core and performs all resulting effects.
    pub(super) fn input(&mut self, input: Input) {
        let mut out = Outbox::new();
        tracing::trace!(input = %trace::without_bytes(&input), "in");
        if matches!(input, Input::Recognized(_, _, Some(_))) && !self.node.user_rules().is_empty() {
            // No act records the ticket of the founder, or those of 0.1.
            self.send_rules();
        }
        self.node.handle(input, clock::now(), clock::wall(), &mut out);
        while let Some(effect) = out.pop() {
            tracing::trace!(effect = %trace::without_bytes(&effect), "out");
            self.perform(effect);
        }
        self.perform_later_effects();
    }

    fn perform_later_effects(&mut self) {
        for effect in self.node.take_later_effects() {
            match effect {
                LaterEffect::GiveWay { task, why } => {
                    spawn::task(Arc::clone(&self.streams.executor.launcher).give_way(task, why));
                }
            }
        }
    }

    /// The user of an attached job has reconnected. Their input continues at this offset.
    fn on_user_back(&mut self, job: JobId, from: u64, input: UserInput) {
        let mut out = Outbox::new();
        let now = (clock::now(), clock::wall());
        let may_start = from == 0 && self.node.on_user_back(job, now, &mut out);

        // A job that has ended takes no input.
        if may_start || self.homes.contains_key(&job) {
            self.order(job, Order::Resume(from, input));
        }
        out.drain().for_each(|effect| self.perform(effect));
        self.perform_later_effects();
    }

    /// Tells the core whether this node is lent at present.
    fn send_loan(&mut self) {
        let loan = self.streams.executor.launcher.lender.loan();
        self.with_core(|node, (now, at), out| node.set_loan(loan, now, at, out));
    }

    /// Calls the core for something that has no [`Input`], and performs the effects.
    fn with_core(
        &mut self,
        call: impl FnOnce(&mut Node, (Instant, WallTime), &mut Outbox<Effect>),
    ) {
        let mut out = Outbox::new();
        call(&mut self.node, (clock::now(), clock::wall()), &mut out);
        out.drain().for_each(|effect| self.perform(effect));
        self.perform_later_effects();
    }

    fn perform(&mut self, effect: Effect) {
        let net = &self.streams.net;
        match effect {
            Effect::Acknowledged(home, tasks) => {
                let executor = self.streams.executor.clone();
                spawn::task(async move { executor.acknowledge(home, tasks).await });
            }
            Effect::Dial(node, addresses) => net.dial(node, parse(&addresses)),
            Effect::DialAddress(address) => {
                parse(&[address]).into_iter().for_each(|address| net.dial_address(address));
            }
            Effect::DialThrough(node, relays) => net.dial_through(node, relays),
            Effect::Followed(leadership) => {
                *self.services.shared.controller.lock() = Some(leadership.controller);
                let name = self.node.node_ref(leadership.controller, clock::now()).name;
                let term = leadership.term.0;
                tracing::info!(controller = name, term, "following this controller");
                self.changed();
            }
            Effect::ForgetRegister(job) => {
                self.store.write(StoreWrite::Register(job, None), None::<fn()>);
                self.hold_files(job);
            }
            Effect::Gossip(message) => net.gossip(message),
            Effect::Disconnect(node) => net.disconnect(node),
            Effect::Job(effect) => self.perform_for_job(effect),
            Effect::Ledger(ledger::Effect::Exceeds { task, used, share }) => {
                let launcher = Arc::clone(&self.streams.executor.launcher);
                let why = messages::excess(used, share);
                spawn::task(async move { launcher.on_excess(task, why).await });
            }
            Effect::Ledger(effect) => self.answer(effect),
            Effect::MeshChanged => {
                self.changed();
                // A new member is stored at once, because it may be gone when the delay is over.
                if self.members.lacks_member(self.node.directory()) {
                    self.keep_peers();
                }
                self.keep_at = earliest([self.keep_at, Some(clock::now() + KEEP_AFTER)]);
            }
            Effect::Send(to, message) => net.send(to, message),
            Effect::StoreIncarnation(number) => {
                self.store.write(StoreWrite::Incarnation(number), None::<fn()>);
            }
            Effect::StoreRegister(job, register, to, answer) => {
                self.store_register(job, register, Input::RegisterStored(to, job, answer));
            }
            Effect::StoreSeniority(place) => {
                if self.diagnostics.joined() {
                    tracing::info!(mesh = self.mesh, "admitted to the mesh");
                }
                self.store.write(StoreWrite::Seniority(place), None::<fn()>);
            }
            Effect::StoreTerm(term) => {
                let inbox = self.inbox.clone();
                let done = move || inbox.input_blocking(Input::TermStored(term));
                self.store.write(StoreWrite::Term(term), Some(done));
            }
        }
    }

    /// Expels a machine, and tells all members.
    fn expel(&mut self, expulsion: Signed<Expulsion>) -> Result<(), String> {
        self.member_filter.policy.expel(expulsion)?;
        self.part_with_expelled();
        self.prove();
        Ok(())
    }

    /// Enforces what the acts of admins say.
    fn on_decided(&mut self) {
        self.part_with_expelled();
        self.send_rules();
        self.changed();
    }

    fn send_rules(&mut self) {
        self.input(Input::UserRules(self.member_filter.policy.rules_in_force()));
        let tickets = self
            .member_filter
            .policy
            .with(|membership| membership.decisions().temporary_tickets.clone());
        self.with_core(|node, clocks, out| node.set_temporary_tickets(tickets, clocks, out));
    }

    /// Ends all relations with machines that are no members any more.
    fn part_with_expelled(&mut self) {
        let inputs = self.member_filter.expel(&self.node);
        if !inputs.is_empty() {
            let launcher = Arc::clone(&self.streams.executor.launcher);
            spawn::task(launcher.end_orphaned_replicas(Arc::clone(&self.member_filter.policy)));
        }
        for input in inputs {
            self.input(input);
        }
        self.services.shared.catalog.send_if_modified(|it| it.forget_expelled(&self.node));
        for node in self.member_filter.take_expelled() {
            self.streams.net.disconnect(node);
        }
    }

    /// Publishes this node's membership again if it has changed, for example because a member has
    /// endorsed it.
    fn prove(&mut self) {
        let proof = self.member_filter.proof();
        if self.node.report().proof != proof {
            self.input(Input::Proof(proof));
        }
    }

    fn on_drain(&mut self, mut why: Option<String>) {
        if let (Some(new), Some(before)) = (&mut why, &self.node.report().drained)
            && new.is_empty()
        {
            // Somebody only looks how many jobs are left.
            new.clone_from(before);
        }
        self.store.write(StoreWrite::Drained(why.clone()), None::<fn()>);
        self.input(Input::Drain(why));
    }

    /// A reading of the GPUs starts. Returns whether the node is drained and none is in use.
    fn begin_to_look(&mut self) -> bool {
        self.input(Input::Ledger(ledger::Input::Looking));
        let report = self.node.report();
        report.drained.is_some() && report.gpus.iter().all(|gpu| gpu.lease.is_none())
    }

    fn on_request(&mut self, request: Request) {
        let now = clock::now();
        // Sending a reply fails if the caller is gone.
        match request {
            Request::Adopt { adoption, reply } => drop(reply.send(self.adopt(*adoption))),
            Request::Carrying { task, reply } => drop(reply.send(self.carrying(task))),
            Request::NotCarried(task) => self.node.on_not_carried(task),
            Request::Moved(task) => {
                self.with_core(|node, clocks, out| node.on_task_moved(task, clocks, out));
            }
            Request::Note(job, note) => {
                self.with_core(|node, clocks, out| node.note_files((job, note), clocks, out));
            }
            Request::IsStalled(job, reply) => {
                // A drained home gives its jobs away, which changes none of them.
                self.plans_changed.notify_one();
                _ = reply.send(self.node.awaits_stalled_job(job));
            }
            Request::CopiedInputs(task, from, reply) => {
                _ = reply.send(self.files_of(task.job, Some(task), Which::Inputs, from));
            }
            Request::Starts { job, reply } => drop(reply.send(self.starts(job))),
            Request::KeeperOfEdits { job, reply } => _ = reply.send(self.keeper_of_edits(job)),
            Request::Carry { job, reply } => self.carry_now(job, reply),
            Request::Changed => self.changed(),
            Request::Locate(job, reply) => drop(reply.send(self.locate(job))),
            Request::Planned(reply) => drop(reply.send(self.planned())),
            Request::ChangedJobs { all, reply } => drop(reply.send(self.changed_jobs(all))),
            Request::Predict(job, reply) => {
                drop(reply.send(self.node.predict(*job, (now, clock::wall())).unwrap_or_default()));
            }
            Request::Preflight(answer) => self.on_preflight(*answer),
            Request::Unfit(found) => self.on_unfit(*found),
            Request::Lasting(request) => self.on_lasting(request),
            Request::Lent => self.send_loan(),
            Request::Decided => self.on_decided(),
            Request::Drain(why) => self.on_drain(why),
            Request::Expel { expulsion, reply } => drop(reply.send(self.expel(expulsion))),
            Request::FilesInUse(reply) => drop(reply.send(self.files_in_use())),
            Request::FilesOf { job, task, which, from, reply } => {
                let _ = reply.send(self.files_of(job, task, which, from));
            }
            Request::FoundersLimits(reply) => {
                drop(reply.send(user_limits::of_founder(&self.node, &self.member_filter.policy)));
            }
            Request::Input(input) => self.input(input),
            Request::IsExpelled(reply) => _ = reply.send(self.diagnostics.is_expelled()),
            Request::Element { array, index, attempt, reply } => {
                drop(reply.send(self.element(array, index, attempt)));
            }
            Request::Elements { array, mut search, reply } => {
                let found = self.node.elements_with_output(array, &mut search);
                drop(reply.send((found, search)));
            }
            Request::Job { prefix, reply } => drop(reply.send(self.find(&prefix))),
            Request::HomeOf(job, reply) => _ = reply.send(self.node.jobs().other_home(job)),
            Request::OriginOf(job, reply) => {
                _ = reply.send(self.node.jobs().find(job).and_then(|record| record.spec.origin));
            }
            Request::IsInvolved(job, by, to) => _ = to.send(self.node.jobs().is_involved(job, by)),
            Request::Named { name, reply } => drop(reply.send(self.named(&name))),
            Request::Jobs { all, reply } => drop(reply.send(self.job_snapshots(all))),
            // Handled in `run`.
            Request::Leave(_) => {}
            Request::CudaMax(version) => self.node.set_cuda_max(version),
            Request::EnforcesShares(does) => {
                self.with_core(|node, clocks, out| node.set_enforces_shares(does, clocks, out));
            }
            Request::RunReading(reading) => {
                self.with_core(|node, clocks, out| node.measure_runs(&reading, clocks, out));
            }
            Request::Looking(reply) => _ = reply.send(self.begin_to_look()),
            Request::Metrics(reply) => drop(reply.send(self.node_counts(now))),
            Request::Offer { mut offer, reply } => {
                offer.follows = self.node.election().leadership();
                self.offer = Some(reply);
                self.input(Input::Ledger(ledger::Input::Offer(offer)));
            }
            Request::Resolve { name, reply } => drop(reply.send(self.resolve(&name))),
            Request::Resume { job, from, input } => self.on_user_back(job, from, input),
            Request::Need { need, node, reply } => drop(reply.send(self.need(need, node))),
            Request::Snapshot(reply) => {
                let snapshot = self.node.snapshot_of_nodes(now);
                drop(reply.send(self.member_filter.with_expelled(snapshot)));
            }
            Request::Status(reply) => _ = self.status(now).map(|status| reply.send(status).is_ok()),
            Request::Stored(reply) => {
                let stored = self.store.synced();
                spawn::task(async move { stored.await.map(|()| reply.send(())) });
            }
            // If the user has disconnected, dropping the answer cancels the job.
            Request::Submit { draft, reply } => drop(reply.send(self.submit(*draft))),
            Request::Trace { task, home, reply } => _ = reply.send(self.trace(task, home)),
            Request::Servers(request) => self.on_servers(request),
            Request::Service(input) => self.services.scalers.handle(input, now),
            Request::Users(reply) => drop(reply.send(self.member_filter.users())),
        }
    }

    fn trace(&mut self, task: TaskId, home: TaskHome) -> ledger::Trace {
        let trace = self.node.ledger().trace(task, &home);
        if trace == ledger::Trace::Nothing {
            self.input(Input::Ledger(ledger::Input::NeverAccept(task.attempt_id(), home)));
        }
        trace
    }

    /// Passes on the ledger's answer to an offer.
    fn answer(&mut self, answer: ledger::Effect) {
        let Some(reply) = self.offer.take() else { return };
        // The caller is gone and has started nothing, so the lease ends at once.
        if let Err(ledger::Effect::Accept { lease, .. }) = reply.send(answer) {
            self.input(Input::Ledger(ledger::Input::Gone { task: lease.task }));
        }
    }

    fn changed(&mut self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Stores the other members, so that after a restart this node finds them without a ticket and
    /// does not reject jobs that only they can run.
    fn keep_peers(&mut self) {
        self.member_filter.forget_temporary(&self.node);
        let directory = self.node.directory();
        for change in self.members.unwritten(directory, clock::now(), clock::wall()) {
            self.store.write(change, None::<fn()>);
        }
    }
}

fn parse(addresses: &[String]) -> Vec<Multiaddr> {
    let parse = |address: &String| match Multiaddr::from_str(address) {
        Ok(address) => Some(address),
        Err(error) => {
            tracing::debug!(address, %error, "not an address");
            None
        }
    };
    addresses.iter().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Before the fix, the daemon kept running after a panic in the network task, without sending
    /// or receiving anything.
    #[tokio::test]
    async fn a_daemon_whose_network_has_failed_ends() {
        let (network, mut events) = mpsc::channel(1);
        let (_inbox, mut requests) = mpsc::channel(1);
        let failed = tokio::spawn(async move {
            let _network = network;
            panic!("a bug in the network");
        });
        assert!(failed.await.is_err());
        assert!(next(&mut events, &mut requests, None).await.is_err());
    }
}
