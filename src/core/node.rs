//! Routes inputs and effects between the state machines of one node.
//!
//! It makes no decisions. Effects for another state machine are handled before [`Node::handle`]
//! returns. Effects for the daemon are returned as [`Effect`]s, in order.

mod config;
mod home;
mod mesh_snapshot;
mod route;
pub mod snapshot;
#[cfg(test)]
mod tests;
mod verdicts;

use std::collections::VecDeque;

use rand::rngs::ChaCha12Rng;
use rand::{RngExt as _, SeedableRng as _};

pub use self::config::Config;
pub use self::mesh_snapshot::MeshSnapshot;
use crate::core::executor::ledger::{self, Ledger};
use crate::core::jobs::register::Register;
use crate::core::jobs::replicas::{self, HOLDERS, Replicas};
use crate::core::jobs::{self, Jobs};
use crate::core::mesh::directory::Directory;
use crate::core::mesh::election::{self, Election};
use crate::core::mesh::gpu_time::GpuTimes;
use crate::core::mesh::membership::{self, Membership};
use crate::core::mesh::message::{Gossip, Message};
use crate::core::mesh::neighbours::{self, Neighbours};
use crate::core::mesh::remembered::Remembered;
use crate::core::mesh::repair::{self, Repair};
use crate::core::mesh::reporting::{self, Reporting};
use crate::core::policy::{Action, PeerRights, Rights};
use crate::core::scheduler::controller::{self, Controller};
use crate::model::control;
use crate::model::data::DataId;
use crate::model::id::{Incarnation, JobId, Leadership, NodeId, Term, Version};
use crate::model::outbox::Outbox;
use crate::model::replica;
use crate::model::report::{Gpu, NO_SENIORITY, NodeState, Report};
use crate::model::signed::{Key, Signed};
use crate::model::task::TaskId;
use crate::model::time::{Instant, WallTime, earliest};
use crate::model::user_rule::UserRules;

/// Inputs of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Addresses at which this node can be dialled.
    Addresses(Vec<String>),
    /// The data that this node has for the next jobs, the latest first.
    Data(Vec<DataId>),
    /// The deadline has passed.
    Deadline,
    /// A dial failed.
    DialFailed(NodeId),
    /// A peer was discovered on the local network at this address.
    Discovered(NodeId, String),
    /// Why the disk is too full for new tasks; `None` if there is room.
    DiskFull(Option<String>),
    /// The operator drains the node, with a reason that may be empty; `None` ends that.
    Drain(Option<String>),
    /// A gossip message arrived.
    Gossiped(Gossip),
    /// The GPUs of this node, or why there are none.
    Inventory(Vec<Gpu>, Option<String>),
    /// Input for the jobs of this home.
    Job(jobs::Input),
    /// The operator wants the node to leave the mesh.
    Leave,
    /// Input for the leases of this node.
    Ledger(ledger::Input),
    /// A link was opened.
    Linked(NodeId),
    /// A link to the first node was opened, through the second.
    LinkedThrough(NodeId, NodeId),
    /// Available memory, in bytes.
    MemoryFree(u64),
    /// This node's credential, for nodes without a link to it.
    Proof(Vec<u8>),
    /// A message arrived over a link.
    Received(NodeId, Message),
    /// A node has proven its rights and the user that its membership names. Sent before its link
    /// is opened and before its report arrives.
    Recognized(NodeId, Rights, Option<String>),
    /// The register of a job from before the daemon's restart. Must come before the jobs.
    Register(JobId, Box<Register>),
    /// The register of a job is on disk: answer this to the node that wrote it.
    RegisterStored(NodeId, JobId, replica::Message),
    /// A link to this node is needed for a while.
    RequestLink(NodeId),
    /// A term is on disk.
    TermStored(Term),
    /// Tasks that ended on this node, and the home that has not acknowledged them.
    Unacknowledged(NodeId, Vec<TaskId>),
    /// A link was closed.
    Unlinked(NodeId),
    /// All that admins have set for users. It replaces what was set before.
    UserRules(UserRules),
}

/// What the caller of a node has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The home has acknowledged these tasks: their outcomes need not be kept for it.
    Acknowledged(NodeId, Vec<TaskId>),
    /// Dial a node.
    Dial(NodeId, Vec<String>),
    /// Dial an address that the user gave.
    DialAddress(String),
    /// Dial the first node through one of the others.
    DialThrough(NodeId, Vec<NodeId>),
    /// This node follows another controller or term.
    Followed(Leadership),
    /// Remove the register of a job.
    ForgetRegister(JobId),
    /// Gossip this to all nodes.
    Gossip(Gossip),
    /// Close a link.
    Disconnect(NodeId),
    /// For a job of this home. Never `Control` or `Present`: the node turns those into messages.
    Job(jobs::Effect),
    /// For a lease of this node. Never `Changed`: the node turns that into a report.
    Ledger(ledger::Effect),
    /// This node's view of the mesh has changed.
    MeshChanged,
    /// Send this over a link.
    Send(NodeId, Message),
    /// Store the incarnation: other nodes knew a higher one.
    StoreIncarnation(Incarnation),
    /// Store the register of a job, then send [`Input::RegisterStored`] with the rest.
    StoreRegister(JobId, Box<Register>, NodeId, replica::Message),
    /// Store the join order. This node is now admitted.
    StoreSeniority(u64),
    /// Store this term, then send [`Input::TermStored`].
    StoreTerm(Term),
}

/// The state machines of one node.
#[derive(Debug)]
pub struct Node {
    me: NodeId,
    key: Key,
    candidates: Vec<NodeId>,
    vacant: bool,
    peer_rights: PeerRights,
    user_rules: UserRules,
    remembered: Remembered,
    membership: Membership,
    directory: Directory,
    repair: Repair,
    election: Election,
    neighbours: Neighbours,
    reporting: Reporting,
    controller: Controller,
    ledger: Ledger,
    jobs: Jobs,
    replicas: Replicas,
}

impl Node {
    /// A node that has just started and knows only itself.
    pub fn new(config: Config, now: Instant) -> Self {
        let me = config.key.id();
        let mut rng = ChaCha12Rng::from_seed(config.seed);
        let first = Version(rng.random::<u32>().into());
        let mut fork = || ChaCha12Rng::from_rng(&mut rng);
        let key = config.key;
        // Nodes without a join order rank last.
        let seniority = config.seniority.unwrap_or(NO_SENIORITY);
        let mut peer_rights = PeerRights::new(config.unproven_rights);
        peer_rights.insert(me, config.rights, config.user);
        // The report says so too, for nodes that have not seen this node's rights.
        let serves = peer_rights.may(me, Action::RunTasks);
        let state = if serves { NodeState::Serving } else { NodeState::Draining };
        let (start, facts) = (config.incarnation, config.facts);
        let own = config.reports.iter().find(|report| report.signer() == me);
        let gpu_time = own.map(|report| report.value().gpu_time.clone()).unwrap_or_default();
        let gpu_time = GpuTimes::new(gpu_time, now);
        let reporting =
            Reporting::new(key.clone(), start, first, seniority, state, facts, gpu_time);
        let machine = reporting.signed().value().machine();
        let mut ledger = Ledger::new(me, start, config.tasks_max).with_machine(machine);
        ledger.handle(ledger::Input::State(state), &mut Outbox::new());
        let mut directory = Directory::new();
        directory.insert(reporting.signed().clone(), now);
        directory.mark(me, true, now);
        let mut node = Self {
            me,
            candidates: Vec::new(),
            vacant: true,
            peer_rights,
            user_rules: UserRules::new(),
            remembered: Remembered::new(config.reports, now),
            membership: Membership::new(me, start, fork()),
            repair: Repair::new(fork()),
            election: Election::new(key.clone(), config.term, config.listen, now),
            neighbours: Neighbours::new(me, config.bootstrap, config.remembered, fork()),
            controller: Controller::new(key.clone()),
            ledger,
            jobs: Jobs::new(me).with_history_limit(config.keep_jobs),
            replicas: Replicas::new(me, start).with_history_limit(config.keep_jobs),
            directory,
            reporting,
            key,
        };
        let mut out = Outbox::new();
        node.rank(&mut Turn::new(now, WallTime(0), &mut out));
        debug_assert!(out.is_empty(), "a new node waits for its first input");
        node
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.me
    }

    /// Whether this node founded the mesh or was admitted to it.
    pub fn is_admitted(&self) -> bool {
        self.report().seniority != NO_SENIORITY
    }

    /// The latest report of every known node.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Last reports of nodes that are expected back after a restart.
    pub fn expected(&self, now: Instant) -> impl Iterator<Item = &Report> {
        self.remembered.reports(now).filter(|report| self.directory.get(report.node).is_none())
    }

    /// Whether a node may run tasks.
    pub fn may_run_tasks(&self, node: NodeId) -> bool {
        self.peer_rights.may(node, Action::RunTasks)
    }

    /// The election of the controller.
    pub fn election(&self) -> &Election {
        &self.election
    }

    /// The jobs of this home.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// The nodes that shall store the record of a job: some of them are given, beginning with this
    /// one. Each job gets others, so that the work is spread. If there are too few, only this node.
    pub fn holders(&self, job: JobId, mut holders: Vec<NodeId>, has_files: bool) -> Vec<NodeId> {
        let can_hold = |report: &&Report| {
            report.holds_jobs
                // An earlier version would forget a part of the record.
                && (report.data.is_some() || !has_files)
                && report.state != NodeState::Leaving
                && !holders.contains(&report.node)
                && self.peer_rights.may(report.node, Action::HoldJobs)
        };
        let distance = |node: &NodeId| {
            let start = node.0.first_chunk().map_or(0, |start| u64::from_le_bytes(*start));
            start ^ job.bits().rotate_left(4)
        };
        let nodes = self.directory.alive().filter(can_hold).map(|report| report.node);
        let mut nodes: Vec<NodeId> = nodes.collect();
        nodes.sort_unstable_by_key(distance);
        holders.extend(nodes.into_iter().take(HOLDERS - holders.len().min(HOLDERS)));
        // Two would be worse than one: both would have to be there.
        if holders.len() < HOLDERS { vec![self.me] } else { holders }
    }

    /// The replicated records of detached jobs.
    pub fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    /// The leases of this node.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The scheduler, which works only while this node is the controller.
    pub fn controller(&self) -> &Controller {
        &self.controller
    }

    /// The links of this node.
    pub fn neighbours(&self) -> &Neighbours {
        &self.neighbours
    }

    /// The other nodes, and which of them are alive.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// This node's latest report.
    pub fn report(&self) -> &Report {
        self.reporting.signed().value()
    }

    /// When [`Input::Deadline`] is due, if at all.
    pub fn deadline(&self) -> Option<Instant> {
        earliest([
            self.membership.deadline(),
            self.repair.deadline(),
            self.election.deadline(),
            self.neighbours.deadline(),
            self.reporting.deadline(),
            self.controller.deadline(),
            self.jobs.deadline(),
            self.replicas.deadline(),
        ])
    }

    /// Handles one input. `at` is the wall-clock time, for display and for `--begin`.
    pub fn handle(&mut self, input: Input, now: Instant, at: WallTime, out: &mut Outbox<Effect>) {
        let mut turn = Turn::new(now, at, out);
        self.on_input(input, &mut turn);
        while let Some(message) = turn.to_self.pop_front() {
            self.control(self.me, message, &mut turn);
        }
    }

    fn on_input(&mut self, input: Input, turn: &mut Turn<'_>) {
        match input {
            Input::Addresses(list) => {
                self.tell_reporting(reporting::Input::Addresses(list), turn);
            }
            Input::Data(data) => self.tell_reporting(reporting::Input::Data(data), turn),
            Input::Deadline => self.on_deadline(turn),
            Input::DialFailed(node) => self.on_dial_failed(node, turn),
            Input::Discovered(node, address) => {
                self.tell_neighbours(neighbours::Input::Known(node, address), turn);
            }
            Input::DiskFull(why) => {
                self.take_tasks(why, self.report().drained.clone(), turn);
            }
            Input::Drain(why) => self.take_tasks(self.report().disk_full.clone(), why, turn),
            Input::Gossiped(Gossip::Claim(claim)) if self.peer_rights.may_lead(claim.signer()) => {
                self.tell_election(election::Input::Heard(claim), turn);
            }
            Input::Gossiped(Gossip::Claim(_)) => {}
            Input::Gossiped(Gossip::Report(report)) => self.learn(report, turn),
            Input::Inventory(gpus, note) => self.on_inventory(gpus, note, turn),
            Input::Job(input) => self.tell_jobs(input, turn),
            Input::Leave => self.on_leave(turn),
            Input::Ledger(input) => self.tell_ledger(input, turn),
            Input::Linked(node) => self.on_linked(node, None, turn),
            Input::LinkedThrough(node, relay) => self.on_linked(node, Some(relay), turn),
            Input::MemoryFree(bytes) => {
                self.tell_reporting(reporting::Input::MemoryFree(bytes), turn);
            }
            Input::Proof(proof) => {
                self.tell_reporting(reporting::Input::Proof(proof), turn);
            }
            Input::Received(from, message) => self.on_received(from, message, turn),
            Input::Recognized(node, rights, user) => {
                self.on_recognized(node, rights, user, turn);
            }
            Input::Register(job, register) => {
                self.tell_replicas(replicas::Input::Recall(job, register), turn);
            }
            Input::RegisterStored(to, job, message) => {
                self.say(to, control::Message::Replica { job, message }, turn);
            }
            Input::RequestLink(node) => {
                self.tell_neighbours(neighbours::Input::RequestLink(node), turn);
            }
            Input::TermStored(term) => {
                self.tell_election(election::Input::TermStored(term), turn);
            }
            Input::Unacknowledged(home, tasks) => self.remind(home, tasks, turn),
            Input::Unlinked(node) => self.on_unlinked(node, turn),
            Input::UserRules(rules) => {
                self.user_rules = rules;
                self.tell_controller(controller::Input::FleetChanged(self.me), turn);
            }
        }
    }

    fn on_deadline(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now;
        let due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if due(self.membership.deadline()) {
            self.tell_membership(membership::Input::Deadline, turn);
        }
        if due(self.repair.deadline()) {
            self.tell_repair(repair::Input::Deadline, turn);
            let has_limits = |report: &Report| {
                report.has_user_limits() && self.peer_rights.may(report.node, Action::LimitUsers)
            };
            for node in self.directory.forget(turn.now, has_limits) {
                self.peer_rights.forget(node);
                self.tell_neighbours(neighbours::Input::Forgotten(node), turn);
            }
            self.look_for_lost(turn);
        }
        if due(self.election.deadline()) {
            self.tell_election(election::Input::Deadline, turn);
        }
        if due(self.neighbours.deadline()) {
            self.tell_neighbours(neighbours::Input::Deadline, turn);
        }
        if due(self.reporting.deadline()) {
            self.tell_reporting(reporting::Input::Deadline, turn);
        }
        if due(self.controller.deadline()) {
            self.tell_controller(controller::Input::Deadline, turn);
        }
        if due(self.jobs.deadline()) {
            self.tell_jobs(jobs::Input::Deadline, turn);
        }
        if due(self.replicas.deadline()) {
            self.tell_replicas(replicas::Input::Deadline, turn);
        }
    }

    fn on_dial_failed(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.tell_neighbours(neighbours::Input::DialFailed(node), turn);
        self.tell_membership(membership::Input::Unreachable(node), turn);
        self.tell_election(election::Input::DialFailed(node), turn);
    }

    fn on_received(&mut self, from: NodeId, message: Message, turn: &mut Turn<'_>) {
        match message {
            Message::Control(message) => self.control(from, message, turn),
            Message::Election(election::Message::Claim(claim))
                if !self.peer_rights.may_lead(claim.signer()) => {}
            Message::Election(message) => {
                self.tell_election(election::Input::Received(from, message), turn);
            }
            Message::Relay(relayed) => self.relay(relayed, turn),
            Message::Repair(message) => {
                self.tell_repair(repair::Input::Received(from, message), turn);
            }
            Message::Swim(bytes) => {
                self.tell_membership(membership::Input::Datagram(from, bytes.into_vec()), turn);
            }
        }
    }

    fn on_inventory(&mut self, gpus: Vec<Gpu>, note: Option<String>, turn: &mut Turn<'_>) {
        self.tell_ledger(ledger::Input::Inventory(gpus), turn);
        self.tell_reporting(reporting::Input::Note(note), turn);
    }

    /// Takes new tasks unless the disk is full or the operator has drained the node. Running tasks
    /// continue.
    fn take_tasks(
        &mut self,
        disk_full: Option<String>,
        drained: Option<String>,
        turn: &mut Turn<'_>,
    ) {
        let serves = disk_full.is_none() && drained.is_none() && self.may_run_tasks(self.me);
        let state = match self.report().state {
            NodeState::Leaving => NodeState::Leaving,
            _ if serves => NodeState::Serving,
            _ => NodeState::Draining,
        };
        let before = self.report().age();
        self.tell_ledger(ledger::Input::State(state), turn);
        self.tell_reporting(reporting::Input::State { state, disk_full, drained }, turn);
        self.show_controller(before, turn);
    }

    fn on_leave(&mut self, turn: &mut Turn<'_>) {
        let state = NodeState::Leaving;
        let Report { disk_full, drained, .. } = self.report().clone();
        self.tell_ledger(ledger::Input::State(state), turn);
        self.tell_reporting(reporting::Input::State { state, disk_full, drained }, turn);
        let goodbye = self.reporting.signed().clone();
        let links: Vec<NodeId> = self.neighbours.links().keys().copied().collect();
        for peer in links {
            self.send_changed(peer, goodbye.clone(), turn);
        }
        self.tell_membership(membership::Input::Leave, turn);
    }
}

/// The context of one call of [`Node::handle`].
struct Turn<'a> {
    now: Instant,
    at: WallTime,
    out: &'a mut Outbox<Effect>,
    /// A node presents its report and its requests together: do not schedule after the report
    /// alone.
    presenting: bool,
    /// Messages of this node to itself. They wait until all effects that came before them are done:
    /// the answer to a request must not be stored before the request.
    to_self: VecDeque<control::Message>,
}

impl<'a> Turn<'a> {
    fn new(now: Instant, at: WallTime, out: &'a mut Outbox<Effect>) -> Self {
        Self { now, at, out, presenting: false, to_self: VecDeque::new() }
    }
}

type SignedReport = Signed<Report>;
