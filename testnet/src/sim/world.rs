//! The simulated world: machines, the network, users, and virtual time.
//!
//! It runs the same core as the daemon. What the daemon does around the core (streams, supervisors,
//! the disk) is simulated here. An event is a function that is called later, by [`World::step`].

mod admins;
mod contact;
mod doubles;
mod effects;
mod executor;
mod faults;
pub(super) mod folders;
mod giving_way;
mod home;
mod links;
mod mixed;
mod moving;
mod night;
pub(super) mod notifier;
mod overload;
mod power;
mod processes;
mod retiring;
mod roles;
pub(super) mod service_users;
pub(super) mod services;
mod sharing;
mod standby;
pub(super) mod temporary;
mod users;
pub(crate) mod watched;
mod windows;

use std::any::type_name_of_val;
use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::node::{Effect, Input, Node};
use gpuvine::model::array::Batch;
use gpuvine::model::id::{JobId, NodeId};
use gpuvine::model::outbox::Outbox;
use gpuvine::model::time::{Duration, Instant, WallTime};
use rand::rngs::ChaCha12Rng;

use self::service_users::ServiceHistory;
use self::watched::{Observation, Watched};
use super::agenda::Agenda;
use super::invariants::{Checks, Fact, Violation};
use super::machine::{Machine, Temper};
use super::network::Network;
use super::options::Options;
use super::processor;
use super::sabotage::Sabotage;
use super::streams::{Stream, StreamId};
use super::trace::Trace;

/// With more events at the same instant, the run is in an endless loop.
const SAME_INSTANT_MAX: u32 = 100_000;

/// Something that happens later.
pub(crate) struct Event {
    scope: Scope,
    run: Box<dyn FnOnce(&mut World)>,
    /// The name of the function that scheduled it.
    from: &'static str,
}

/// Where an event happens.
#[derive(Clone, Copy, Debug)]
enum Scope {
    /// Everywhere.
    World,
    /// At a daemon. The event is dropped if that start of the daemon has ended, and waits while the
    /// daemon is stopped. Without `life`, it is for any start.
    Daemon { machine: usize, life: Option<u32> },
    /// At the processes of a machine. The event is dropped if the machine was restarted, and waits
    /// while it is suspended.
    Processes { machine: usize, boot: u32 },
}

/// The simulated world.
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) now: Instant,
    pub(crate) agenda: Agenda<Event>,
    pub(crate) machines: Vec<Machine>,
    /// The events that wait for each stopped machine.
    held: BTreeMap<usize, Vec<Event>>,
    overloads: BTreeMap<usize, overload::Overload>,
    /// The machine of each node id. Temporary nodes and copies come after the first members.
    originals: BTreeMap<NodeId, usize>,
    copies: Vec<usize>,
    pub(crate) network: Network,
    pub(crate) streams: BTreeMap<StreamId, Stream>,
    /// Number of ids given to links, streams and openings.
    ids_made: u64,
    pub(crate) tempers: BTreeMap<JobId, Temper>,
    /// The machine that has submitted each job, or the job of which it is a part.
    submitters: BTreeMap<JobId, usize>,
    /// The batches of arrays that were offered to a node.
    pub(crate) batches: BTreeMap<JobId, Batch>,
    /// The job that users see, for each batch and each task on several nodes that was offered.
    wholes: BTreeMap<JobId, JobId>,
    /// The `gpuvine run` of each lasting job.
    windows: BTreeMap<JobId, windows::Window>,
    pub(crate) service: ServiceHistory,
    /// `rng` decides what happens around the core, `chance` what fails.
    pub(crate) rng: ChaCha12Rng,
    pub(crate) chance: ChaCha12Rng,
    /// Decides what the receiver of notifications does.
    receiver: ChaCha12Rng,
    /// Decides when a machine finds out that a job does not fit, and what becomes of its notice.
    notices: ChaCha12Rng,
    /// How many tasks have found out that their jobs do not fit their machines.
    unfit_starts: usize,
    /// While set, no notification arrives.
    pub(crate) receiver_is_down: bool,
    /// The jobs of which a notification has arrived, and whether it was that of the start.
    pub(crate) notified: BTreeSet<(JobId, bool)>,
    pub(crate) checks: Checks,
    pub(crate) decisions: admins::Decisions,
    pub(crate) trace: Trace,
    pub(crate) sabotage: Option<Sabotage>,
    pub(crate) striking: bool,
    /// When the faults have ended.
    calm_since: Option<Instant>,
    /// While set, no process can be started.
    pub(crate) starts_fail: bool,
    /// Test jobs that check whether the mesh works after the recovery.
    pub(crate) probes: Vec<(usize, JobId)>,
    /// Number of events so far.
    pub(crate) events: u64,
    same_instant: u32,
    /// Set by `testnet watch`.
    watched: Option<Watched>,
}

impl World {
    /// Creates the machines, without running daemons.
    pub(crate) fn new(options: Options, keep_trace: bool) -> Self {
        let machines = mixed::machines(&options);
        Self {
            now: Instant::from_nanos(1_000_000_000),
            agenda: Agenda::new(),
            originals: machines.iter().map(|machine| machine.id).zip(0..).collect(),
            machines,
            copies: Vec::new(),
            held: BTreeMap::new(),
            overloads: BTreeMap::new(),
            network: Network::new(options.rng(1), options.latency),
            streams: BTreeMap::new(),
            ids_made: 0,
            tempers: BTreeMap::new(),
            submitters: BTreeMap::new(),
            batches: BTreeMap::new(),
            wholes: BTreeMap::new(),
            windows: BTreeMap::new(),
            service: ServiceHistory::default(),
            rng: options.rng(2),
            chance: options.rng(3),
            receiver: options.rng(7),
            notices: options.rng(22),
            unfit_starts: 0,
            receiver_is_down: false,
            notified: BTreeSet::new(),
            checks: Checks::new(),
            decisions: admins::Decisions::default(),
            trace: Trace::new(keep_trace),
            sabotage: None,
            striking: false,
            calm_since: None,
            starts_fail: false,
            probes: Vec::new(),
            events: 0,
            same_instant: 0,
            watched: None,
            options,
        }
    }

    /// The first broken rule, if any.
    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.checks.violation()
    }

    /// Virtual time since the start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.now.since(Instant::from_nanos(1_000_000_000))
    }

    /// How many unusual machines the run has had.
    pub(crate) fn census(&self) -> String {
        let temporary = || self.machines.iter().filter_map(|machine| machine.temporary.as_ref());
        format!(
            "{} temporary nodes, {} tasks moved from them, {} retired servers, {} unfit starts",
            temporary().count(),
            temporary().map(|it| it.moved.len()).sum::<usize>(),
            self.decisions.retired.len(),
            self.unfit_starts
        )
    }

    /// Advances the time by `span`. Stops early if a rule is broken.
    pub(crate) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.violation().is_none() && self.agenda.next().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = self.now.max(end);
    }

    /// Handles the next event.
    pub(crate) fn step(&mut self) {
        let Some((at, event)) = self.agenda.pop() else { return };
        self.events += 1;
        self.same_instant = if at > self.now { 0 } else { self.same_instant + 1 };
        self.now = self.now.max(at);
        if self.same_instant > SAME_INSTANT_MAX {
            let what = format!("at {}: {:?} of {}", self.now, event.scope, event.from);
            self.checks.fail("nobody_runs_in_circles", what);
            return;
        }
        self.enqueue(event);
    }

    fn happen(&mut self, event: Event) {
        let waits_at = match event.scope {
            Scope::World => None,
            Scope::Daemon { machine, life } => {
                let at = &self.machines[machine];
                if !at.is_up() || life.is_some_and(|life| life != at.life) {
                    return;
                }
                at.frozen.then_some(machine)
            }
            Scope::Processes { machine, boot } => {
                if self.machines[machine].boot != boot {
                    return;
                }
                self.network.silent.contains(&machine).then_some(machine)
            }
        };
        if let Some(machine) = waits_at {
            return self.held.entry(machine).or_default().push(event);
        }
        (event.run)(self);
        if let Scope::Daemon { machine, .. } = event.scope {
            self.steer_services(machine);
        }
    }

    fn schedule(&mut self, after: Duration, scope: Scope, run: impl FnOnce(&mut Self) + 'static) {
        let from = type_name_of_val(&run);
        self.agenda.at(self.now + after, Event { scope, run: Box::new(run), from });
    }

    /// Schedules an event for the daemon that runs on a machine now.
    fn later(&mut self, machine: usize, after: Duration, run: impl FnOnce(&mut Self) + 'static) {
        let life = Some(self.machines[machine].life);
        self.schedule(after, Scope::Daemon { machine, life }, run);
    }

    fn on_timer(&mut self, machine: usize, at: Instant) {
        let here = &mut self.machines[machine];
        if here.memory.timer != Some(at) {
            return;
        }
        here.memory.timer = None;
        let local = here.clock.local(self.now);
        let due = here.node.as_ref().and_then(Node::deadline).is_some_and(|due| due <= local);
        if self.sabotage == Some(Sabotage::NoTimers) {
            return;
        }
        if due {
            self.input(machine, Input::Deadline);
        } else {
            self.set_timer(machine);
        }
    }

    /// Schedules the core's deadline, if it is earlier than the scheduled one.
    pub(crate) fn set_timer(&mut self, machine: usize) {
        let here = &mut self.machines[machine];
        let Some(deadline) = here.node.as_ref().and_then(Node::deadline) else { return };
        let at = here.clock.global(deadline).max(self.now);
        if here.memory.timer.is_none_or(|set| at < set) {
            here.memory.timer = Some(at);
            self.later(machine, at.since(self.now), move |world| world.on_timer(machine, at));
        }
    }

    /// The wall-clock time.
    pub(crate) fn wall(&self) -> WallTime {
        let epoch = self.watched.as_ref().map_or(0, |_| watched::EPOCH.0);
        WallTime(epoch + self.now.as_nanos() / 1_000_000)
    }

    /// Passes an input to a machine's core and performs all its effects.
    pub(crate) fn input(&mut self, machine: usize, input: Input) {
        if self.originals.len() > self.options.gpus.len() {
            self.recognize_temporary(machine, &input);
        }
        self.spend(machine, processor::cost(&input));
        let wall = self.wall();
        let here = &mut self.machines[machine];
        let local = here.clock.local(self.now);
        let Some(node) = here.node.as_mut() else { return };
        assert!(self.sabotage != Some(Sabotage::Panics), "sabotaged");
        let mut out = Outbox::new();
        node.handle(input, local, wall, &mut out);
        self.note_stopped(machine);
        while let Some(effect) = out.pop() {
            self.perform(machine, effect);
        }
        self.interrupt(machine);
        if let Some(node) = &self.machines[machine].node {
            let is_full = self.sabotage == Some(Sabotage::NoRoom);
            self.checks.see(&Fact::Turn { machine, node, is_full, now: self.now });
        }
        self.observe(|| Observation::Changed(machine));
        self.set_timer(machine);
    }

    /// Calls a machine's core for something that has no [`Input`], and performs the effects.
    fn with_core(
        &mut self,
        machine: usize,
        call: impl FnOnce(&mut Node, (Instant, WallTime), &mut Outbox<Effect>),
    ) {
        let wall = self.wall();
        let here = &mut self.machines[machine];
        let Some(node) = &mut here.node else { return };

        let mut out = Outbox::new();
        call(node, (here.clock.local(self.now), wall), &mut out);
        out.drain().for_each(|effect| self.perform(machine, effect));
        self.set_timer(machine);
    }

    /// An id that was not used before.
    fn new_id(&mut self) -> u64 {
        self.ids_made += 1;
        self.ids_made
    }

    /// The machine with this node id. Of twins, the original.
    pub(crate) fn machine_of(&self, node: NodeId) -> Option<usize> {
        self.originals.get(&node).copied()
    }

    /// Adds a line to the trace.
    pub(crate) fn say(&mut self, machine: usize, kind: &str, rest: std::fmt::Arguments<'_>) {
        self.trace.line(self.now, machine, kind, rest);
    }
}
