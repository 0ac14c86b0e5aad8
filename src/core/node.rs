//! Routes inputs and effects between the state machines of one node.
//!
//! It makes no decisions. Effects for another state machine are handled before [`Node::handle`]
//! returns. Effects for the daemon are returned as [`Effect`]s, in order.

mod config;
mod events;
mod following;
mod giving_way;
mod holders;
mod home;
mod job_terms;
mod lasting;
mod leading;
mod mesh_snapshot;
mod notifying;
mod offers;
mod records;
mod route;
mod scheduling;
mod servers;
mod sharing;
pub mod snapshot;
mod temporary;
#[cfg(test)]
mod tests;
mod unfit;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::Discriminant;

use rand::rngs::ChaCha12Rng;
use rand::{RngExt as _, SeedableRng as _};

pub use self::config::Config;
#[doc(hidden)]
pub use self::events::LaterEffect;
pub use self::events::{Effect, Input};
pub use self::mesh_snapshot::MeshSnapshot;
use crate::core::executor::ledger::{self, Ledger};
use crate::core::jobs;
use crate::core::jobs::Jobs;
use crate::core::jobs::replicas::{self, Replicas};
use crate::core::mesh::directory::Directory;
use crate::core::mesh::election::{self, Election};
use crate::core::mesh::gpu_time::GpuTimes;
use crate::core::mesh::membership::{self, Membership};
use crate::core::mesh::message::{Gossip, Message};
use crate::core::mesh::neighbours::{self, Neighbours};
use crate::core::mesh::remembered::Remembered;
use crate::core::mesh::repair::{self, Repair};
use crate::core::mesh::reporting::{self, Reporting};
use crate::core::policy::{Action, PeerRights};
use crate::core::scheduler::controller::{self, Controller};
use crate::model::control;
use crate::model::id::{NodeId, Version};
use crate::model::outbox::Outbox;
use crate::model::platform::Platform;
use crate::model::report::{Gpu, NO_SENIORITY, NodeState, Report};
use crate::model::signed::{Key, Signed};
use crate::model::time::{Instant, WallTime, earliest};
use crate::model::user_rule::UserRules;

/// A directory with more nodes forgets dead servers like other nodes.
const SERVERS_KEPT_MAX: usize = 1_024;

/// The state machines of one node.
#[derive(Debug)]
pub struct Node {
    me: NodeId,
    key: Key,
    candidates: Vec<NodeId>,
    vacant: bool,
    /// Controllers that this node has replaced, and that have sent nothing since.
    doubted: BTreeSet<NodeId>,
    /// The known nodes that are down, drained or full, and which of these.
    closed: BTreeMap<NodeId, Discriminant<snapshot::JobReason>>,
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
    giving_way: giving_way::GivingWay,
    temporary: temporary::Watch,
    later_effects: Vec<LaterEffect>,
}

impl Node {
    /// A node that has just started and knows only itself.
    pub fn new(config: Config, now: Instant) -> Self {
        Self::on_platform(config, None, now)
    }

    /// The same for a node that reports its platform.
    #[doc(hidden)]
    pub fn on_platform(config: Config, platform: Option<Platform>, now: Instant) -> Self {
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
        let is_temporary = platform.is_some_and(|platform| platform.stay.is_some());
        let serves = is_temporary || peer_rights.may(me, Action::RunTasks);
        let state = if serves { NodeState::Serving } else { NodeState::Draining };
        let (start, mut facts) = (config.incarnation, config.facts);
        let own = config.reports.iter().find(|report| report.signer() == me);
        if own.is_some_and(|report| !report.value().gpus.is_empty()) {
            // Its jobs must not be handed over while the GPU driver starts.
            facts.always_on.get_or_insert(true);
            facts.runs_no_tasks = false;
        }
        let gpu_time = own.map(|report| report.value().gpu_time.clone()).unwrap_or_default();
        let gpu_time = GpuTimes::new(gpu_time, now);
        let mut reporting =
            Reporting::new(key.clone(), start, first, seniority, state, facts, gpu_time);
        if let Some(platform) = platform {
            reporting.set_platform(platform);
        }
        for report in &config.reports {
            reporting.see_gpus(&report.value().gpus);
        }
        let machine = reporting.signed().value().machine();
        let mut ledger = Ledger::new(me, start, config.tasks_max).with_machine(machine);
        ledger.handle(ledger::Input::State(state), &mut Outbox::new());
        let mut directory = Directory::new();
        directory.insert(reporting.signed().clone(), now);
        directory.mark(me, true, now);
        let mut election = Election::new(key.clone(), config.term, config.listen, now);
        if !peer_rights.may_lead(me) {
            election.become_guest();
        }
        let mut node = Self {
            me,
            candidates: Vec::new(),
            vacant: true,
            doubted: BTreeSet::new(),
            closed: BTreeMap::new(),
            peer_rights,
            user_rules: UserRules::new(),
            giving_way: Default::default(),
            temporary: temporary::Watch::new(is_temporary, now),
            later_effects: Vec::new(),
            remembered: Remembered::new(config.reports, now),
            membership: Membership::new(me, start, fork()),
            repair: Repair::new(fork()),
            election,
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
        let mut turn = Turn::new(now, WallTime(0), &mut out);
        node.rank(&mut turn);
        node.tell_replicas(replicas::Input::StaysOn(node.report().stays_on()), &mut turn);
        debug_assert!(out.is_empty(), "a new node waits for its first input");
        node
    }

    /// Lets the node's `allow_users` hold only while the machine has no GPUs and is not lent.
    #[cfg(feature = "daemon")]
    pub(crate) fn mark_as_personal(&mut self) {
        self.reporting.personal_users = self.report().allow_users.clone();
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

    /// Whether a node has the role `node`: it may run tasks, and other nodes depend on it. A
    /// temporary node runs tasks without that role.
    pub fn may_run_tasks(&self, node: NodeId) -> bool {
        self.peer_rights.may(node, Action::RunTasks)
    }

    /// What admins have set for users.
    pub(crate) const fn user_rules(&self) -> &UserRules {
        &self.user_rules
    }

    /// The election of the controller.
    pub fn election(&self) -> &Election {
        &self.election
    }

    /// The jobs of this home.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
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

    /// The effects that have no variant in [`Effect`]. The caller takes them after each input.
    #[doc(hidden)]
    pub fn take_later_effects(&mut self) -> Vec<LaterEffect> {
        std::mem::take(&mut self.later_effects)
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
            self.giving_way.deadline(),
            self.temporary.deadline(),
        ])
    }

    /// Handles one input. `at` is the wall-clock time, for display and for `--begin`.
    pub fn handle(&mut self, input: Input, now: Instant, at: WallTime, out: &mut Outbox<Effect>) {
        self.take_turn(now, at, out, |this, turn| this.on_input(input, turn));
    }

    fn take_turn(
        &mut self,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
        first: impl FnOnce(&mut Self, &mut Turn<'_>),
    ) {
        self.notice_stall(now);
        self.controller.set_wall(at);
        let late = self.membership.notice_delay(self.election.ping_at(), now);
        let patience = self.membership.patience();
        self.election.set_patience(patience, late);
        (self.neighbours.patience, self.repair.patience) = (patience, patience);
        let mut turn = Turn::new(now, at, out);
        first(self, &mut turn);
        self.relieve_controller(&mut turn);
        self.watch_terms(&mut turn);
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
            Input::FilesHere(job) => self.tell_replicas(replicas::Input::FilesHere(job), turn),
            Input::Gossiped(Gossip::Claim(claim)) if self.peer_rights.may_lead(claim.signer()) => {
                self.tell_election(election::Input::Heard(claim), turn);
            }
            Input::Gossiped(Gossip::Claim(_)) => {}
            Input::Gossiped(Gossip::Report(report)) => self.learn(report, turn),
            Input::Inventory(gpus, note) => self.on_inventory(gpus, note, turn),
            Input::Job(input) => self.on_job_input(input, turn),
            Input::Leave => self.on_leave(turn),
            Input::Ledger(ledger::Input::Offer(offer)) => self.on_offer(offer, turn),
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
            // Jobs wait for a server until it is expelled, however long its repair takes.
            let has_room = self.directory.iter().nth(SERVERS_KEPT_MAX).is_none();
            let is_needed = |report: &Report| {
                let may = |action| self.peer_rights.may(report.node, action);
                report.has_user_limits() && may(Action::LimitUsers)
                    || has_room && report.stays_on() && may(Action::RunTasks)
            };
            for node in self.directory.forget(turn.now, is_needed) {
                self.on_forgotten(node, turn);
            }
            self.look_for_lost(turn);
            self.settle_departures(turn);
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
            self.pass_on_ends(turn);
        }
        if due(self.temporary.deadline()) {
            self.look_at_temporary(turn);
        }
    }

    /// The directory has dropped a dead node.
    fn on_forgotten(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.peer_rights.forget(node);
        self.closed.remove(&node);
        // Its link may have closed after its death, and the controller would dial it for ever.
        self.tell_controller(controller::Input::MemberDown(node), turn);
        self.tell_neighbours(neighbours::Input::Forgotten(node), turn);
    }

    fn on_dial_failed(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.tell_neighbours(neighbours::Input::DialFailed(node), turn);
        self.tell_membership(membership::Input::Unreachable(node), turn);
        self.tell_election(election::Input::DialFailed(node), turn);
    }

    fn on_received(&mut self, from: NodeId, message: Message, turn: &mut Turn<'_>) {
        if self.doubted.remove(&from) {
            self.tell_controller(controller::Input::Linked(from), turn);
        }
        match message {
            Message::Control(message) => self.control(from, message, turn),
            Message::Election(election::Message::Claim(claim))
                if !self.peer_rights.may_lead(claim.signer()) => {}
            Message::Election(message) => {
                if let Some(took) = self.election.round_trip(from, &message, turn.now) {
                    self.membership.note_round_trip(took);
                }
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

    /// Sets the newest major version of CUDA that tasks can use. The next [`Input::Inventory`]
    /// reports it together with the GPUs.
    #[cfg(feature = "daemon")]
    pub(crate) fn set_cuda_max(&mut self, cuda_max: Option<u8>) {
        self.reporting.platform.iter_mut().for_each(|platform| platform.cuda_max = cuda_max);
    }

    fn on_inventory(&mut self, gpus: Vec<Gpu>, note: Option<String>, turn: &mut Turn<'_>) {
        self.tell_ledger(ledger::Input::Inventory(gpus), turn);
        self.tell_reporting(reporting::Input::Note(note), turn);
        self.tell_replicas(replicas::Input::StaysOn(self.report().stays_on()), turn);
    }

    /// Takes new tasks unless the disk is full or the operator has drained the node. Running tasks
    /// continue.
    fn take_tasks(
        &mut self,
        disk_full: Option<String>,
        drained: Option<String>,
        turn: &mut Turn<'_>,
    ) {
        let serves = disk_full.is_none() && drained.is_none() && self.takes_tasks(self.me);
        let state = match self.report().state {
            NodeState::Leaving => NodeState::Leaving,
            _ if serves => NodeState::Serving,
            _ => NodeState::Draining,
        };
        let before = self.report().age();
        self.tell_ledger(ledger::Input::State(state), turn);
        self.tell_reporting(reporting::Input::State { state, disk_full, drained }, turn);
        self.show_controller(before, turn);
        if state != NodeState::Serving && self.replicas.hands_over_at_stop() {
            // The standby must not have to wait for gossip.
            self.show_links(turn);
        }
    }

    fn on_leave(&mut self, turn: &mut Turn<'_>) {
        let state = NodeState::Leaving;
        let Report { disk_full, drained, .. } = self.report().clone();
        self.renew_stay(turn.at);
        self.tell_ledger(ledger::Input::State(state), turn);
        self.tell_reporting(reporting::Input::State { state, disk_full, drained }, turn);
        self.show_links(turn);
        self.tell_membership(membership::Input::Leave, turn);
    }

    /// Sends this node's report over all its links.
    fn show_links(&mut self, turn: &mut Turn<'_>) {
        for peer in self.neighbours.links().keys().copied().collect::<Vec<_>>() {
            self.send_changed(peer, self.reporting.signed().clone(), turn);
        }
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
