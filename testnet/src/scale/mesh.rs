//! A mesh of cores in virtual time, small enough for ten thousand nodes.
//!
//! Like the simulator's world, but without jobs and data loss on disks. It has ordered links, dials
//! and gossip. Nodes can be killed, lose power, or stop for a while.

mod cores;

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::core::mesh::message::{Gossip, Message};
use gpuvine::core::node::{Effect, Input, Node};
use gpuvine::model::id::NodeId;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::time::{Duration, Instant, WallTime};
use gpuvine::wire::codec;
use rand::rngs::ChaCha12Rng;
use rand::{RngExt as _, SeedableRng as _};

use super::gossip::Overlay;
use super::watch::Watch;
use crate::sim::agenda::Agenda;
use crate::sim::processor::{HANDSHAKE, MESSAGE, Processor, SEARCHED, cost};

/// Minimum latency of a message. Some take up to five times as long.
const LATENCY: Duration = Duration::from_micros(500);

/// Timeout of a dial to a machine that does not answer.
const DIAL_FOR: Duration = Duration::from_secs(5);

/// Earliest time after a power loss at which the other ends close their links.
const SILENCE: Duration = Duration::from_secs(10);

/// Time to store a term on disk.
const DISK: Duration = Duration::from_millis(3);

/// An event at a node.
enum Event {
    /// A dial has reached this machine.
    Dialled(usize),
    /// The handshake of a machine that has dialled at this time.
    Handshake(usize, Instant),
    /// The processor has finished a slice of its work.
    Finished,
    /// Work outside of the daemon.
    Work(Duration),
    /// An input of the core. What comes from a link, given by its peer and id, only counts while
    /// the link is open.
    Input {
        link: Option<(usize, u64)>,
        input: Box<Input>,
    },
    Timer(Instant),
}

/// One end of a connection.
#[derive(Clone, Copy)]
struct Link {
    id: u64,
    /// When the last message from this end arrives. Later messages must not overtake it.
    last: Instant,
}

/// Traffic: of one node per second, or all of a mesh.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    /// Messages sent, including gossip.
    pub(super) messages: f64,
    /// Bytes of these messages, without the overhead of the transport.
    pub(super) bytes: f64,
    /// Connections opened.
    pub(super) dials: f64,
}

/// A machine, with or without a running daemon.
#[derive(Default)]
pub(super) struct Machine {
    processor: Processor<Event>,
    pub(super) node: Option<Node>,
    links: BTreeMap<usize, Link>,
    /// The core's deadline that is on the agenda.
    timer: Option<Instant>,
    /// Until when the daemon is stopped.
    asleep: Option<Instant>,
    /// Whether it has lost power.
    silent: bool,
    /// Number of members that it considered alive after its last input.
    living: usize,
}

pub(super) struct Mesh {
    pub(super) now: Instant,
    pub(super) machines: Vec<Machine>,
    /// The machine of each node id. `names` is the reverse.
    ids: BTreeMap<NodeId, usize>,
    pub(super) names: Vec<NodeId>,
    pub(super) rng: ChaCha12Rng,
    /// Everything that was sent, and all dials.
    pub(super) traffic: Load,
    /// How often a node declared another one dead.
    pub(super) deaths: u64,
    pub(super) watch: Option<Watch>,
    agenda: Agenda<(usize, Event)>,
    overlay: Option<Overlay>,
    dialling: BTreeSet<(usize, usize)>,
    links_made: u64,
    /// The cores that all machines share. With `None`, work takes no time.
    pub(super) cores: Option<f64>,
    /// How many machines are working, and the processor time of all so far.
    working: usize,
    pub(super) worked: Duration,
}

impl Mesh {
    /// Creates machines without daemons.
    pub(super) fn new(ids: Vec<NodeId>, seed: u64) -> Self {
        Self {
            now: Instant::from_nanos(1_000_000_000),
            machines: ids.iter().map(|_| Machine::default()).collect(),
            names: ids.clone(),
            ids: ids.into_iter().enumerate().map(|(index, id)| (id, index)).collect(),
            rng: ChaCha12Rng::seed_from_u64(seed),
            traffic: Load::default(),
            deaths: 0,
            watch: None,
            agenda: Agenda::new(),
            overlay: None,
            dialling: BTreeSet::new(),
            links_made: 0,
            cores: None,
            working: 0,
            worked: Duration::ZERO,
        }
    }

    /// Advances the time by `span`, or until all nodes know what is watched.
    pub(super) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.agenda.next().is_some_and(|at| at <= end) {
            if self.watch.as_ref().is_some_and(|watch| watch.missing == 0) {
                return;
            }
            let Some((at, (machine, event))) = self.agenda.pop() else { break };
            self.now = self.now.max(at);
            self.enqueue(machine, event);
        }
        self.now = end;
    }

    /// Starts a daemon.
    pub(super) fn start(&mut self, machine: usize, node: Node) {
        let here = &mut self.machines[machine];
        here.living = node.directory().living();
        here.node = Some(node);
        here.timer = None;
        here.silent = false;
        self.set_timer(machine);
    }

    /// Ends a daemon. With `silent`, its machine loses power and the other ends notice only later.
    pub(super) fn end(&mut self, machine: usize, silent: bool) {
        let here = &mut self.machines[machine];
        here.node = None;
        here.silent = silent;
        for (peer, link) in std::mem::take(&mut here.links) {
            let wait = if silent {
                SILENCE + Duration::from_millis(self.rng.random_range(0..4_000))
            } else {
                self.delay()
            };
            self.later(wait, peer, Some((machine, link.id)), Input::Unlinked(self.names[machine]));
        }
        self.dialling.retain(|(from, _)| *from != machine);
        self.overlay = None;
    }

    /// Stops a daemon for `span`. It handles the events of that time afterwards.
    pub(super) fn sleep(&mut self, machine: usize, span: Duration) {
        self.machines[machine].asleep = Some(self.now + span);
    }

    /// Average number of links of a node.
    pub(super) fn links(&self) -> f64 {
        let up = self.machines.iter().filter(|machine| machine.node.is_some());
        let (count, ends) =
            up.fold((0, 0), |(count, ends), machine| (count + 1, ends + machine.links.len()));
        ends as f64 / f64::from(count.max(1))
    }

    /// Passes an input to a core and performs all its effects.
    pub(super) fn input(&mut self, machine: usize, input: Input) {
        let at = WallTime(self.now.as_nanos() / 1_000_000);
        self.spend(machine, cost(&input));
        self.call(machine, |node, now, out| node.handle(input, now, at, out));
    }

    /// Calls a core and performs all its effects.
    pub(super) fn call(
        &mut self,
        machine: usize,
        call: impl FnOnce(&mut Node, Instant, &mut Outbox<Effect>),
    ) {
        let Some(node) = self.machines[machine].node.as_mut() else { return };
        let mut out = Outbox::new();
        call(node, self.now, &mut out);
        let search = node.controller().last_search().filter(|(at, _)| *at == self.now);
        self.spend(machine, SEARCHED * search.map_or(0, |(_, walked)| walked as u32));
        while let Some(effect) = out.pop() {
            self.perform(machine, effect);
        }
        let here = &mut self.machines[machine];
        if let Some(node) = &here.node {
            let living = node.directory().living();
            self.deaths += here.living.saturating_sub(living) as u64;
            here.living = living;
            if let Some(watch) = &mut self.watch {
                watch.look(machine, node, self.now);
            }
        }
        self.set_timer(machine);
    }

    fn happen(&mut self, machine: usize, event: Event) {
        let here = &mut self.machines[machine];
        if here.node.is_none() && !matches!(event, Event::Handshake(..) | Event::Work(_)) {
            return;
        }
        if let Some(until) = here.asleep {
            if until > self.now {
                self.agenda.at(until, (machine, event));
                return;
            }
            here.asleep = None;
        }
        match event {
            Event::Dialled(to) => self.on_dialled(machine, to),
            Event::Handshake(from, since) => self.on_handshake(from, machine, since),
            Event::Finished => {}
            Event::Work(cost) => self.spend(machine, cost),
            Event::Input { link, input } => {
                if let Some((peer, id)) = link {
                    if here.links.get(&peer).is_none_or(|known| known.id != id) {
                        return;
                    }
                    if matches!(*input, Input::Unlinked(_)) {
                        here.links.remove(&peer);
                        self.overlay = None;
                    }
                }
                if let Input::DialFailed(peer) = &*input {
                    self.dialling.remove(&(machine, self.ids[peer]));
                }
                self.input(machine, *input);
            }
            Event::Timer(at) => {
                if here.timer == Some(at) {
                    here.timer = None;
                    let deadline = here.node.as_ref().and_then(Node::deadline);
                    if deadline.is_some_and(|due| due <= self.now) {
                        self.input(machine, Input::Deadline);
                    } else {
                        self.set_timer(machine);
                    }
                }
            }
        }
    }

    fn perform(&mut self, machine: usize, effect: Effect) {
        match effect {
            Effect::Dial(node, _) => {
                if let Some(to) = self.ids.get(&node).copied() {
                    self.dial(machine, to);
                }
            }
            Effect::DialAddress(address) => {
                if let Some(to) = address.strip_prefix('m').and_then(|number| number.parse().ok()) {
                    self.dial(machine, to);
                }
            }
            Effect::Gossip(gossip) => self.gossip(machine, &gossip),
            Effect::Disconnect(node) => {
                if let Some(peer) = self.ids.get(&node).copied()
                    && let Some(link) = self.machines[machine].links.get(&peer).copied()
                {
                    // After everything that was sent before.
                    let there = link.last.max(self.now).since(self.now) + self.delay();
                    let me = self.names[machine];
                    self.later(
                        Duration::ZERO,
                        machine,
                        Some((peer, link.id)),
                        Input::Unlinked(node),
                    );
                    self.later(there, peer, Some((machine, link.id)), Input::Unlinked(me));
                }
            }
            Effect::Send(to, message) => {
                if let Some(to) = self.ids.get(&to).copied() {
                    self.send(machine, to, message);
                }
            }
            Effect::StoreTerm(term) => {
                self.later(DISK, machine, None, Input::TermStored(term));
            }
            // Links are direct here, so only the work for a relayed one counts.
            Effect::DialThrough(node, _) => {
                self.spend(machine, HANDSHAKE);
                self.spend(self.ids[&node], HANDSHAKE);
            }
            Effect::Acknowledged(..)
            | Effect::Followed(_)
            | Effect::ForgetRegister(_)
            | Effect::Job(_)
            | Effect::Ledger(_)
            | Effect::MeshChanged
            | Effect::StoreIncarnation(_)
            | Effect::StoreRegister(..)
            | Effect::StoreSeniority(_) => {}
        }
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let delay = self.delay();
        let Some(link) = self.machines[from].links.get_mut(&to) else { return };
        link.last = link.last.max(self.now + delay);
        let (wait, link) = (link.last.since(self.now), (from, link.id));
        self.spend(from, MESSAGE);
        self.traffic.messages += 1.0;
        self.traffic.bytes += codec::encode(&message).len() as f64;
        self.later(wait, to, Some(link), Input::Received(self.names[from], message));
    }

    fn gossip(&mut self, from: usize, gossip: &Gossip) {
        let machines = &self.machines;
        let overlay = self.overlay.get_or_insert_with(|| {
            let links = |machine: &Machine| machine.links.keys().copied().collect();
            let links = machines.iter().map(|it| it.node.is_some().then(|| links(it)));
            Overlay::of(&links.collect::<Vec<_>>())
        });
        let (reached, sent) = overlay.spread(from, LATENCY, &mut self.rng);
        self.traffic.messages += sent as f64;
        self.traffic.bytes += (sent * codec::encode(gossip).len()) as f64;
        for (to, after) in reached {
            self.later(after, to, None, Input::Gossiped(gossip.clone()));
        }
    }

    fn dial(&mut self, from: usize, to: usize) {
        if from == to
            || self.machines[from].links.contains_key(&to)
            || !self.dialling.insert((from, to))
        {
            return;
        }
        self.traffic.dials += 1.0;
        let there = self.delay() + self.delay();
        if self.machines[to].node.is_some() && self.cores.is_some() {
            self.spend(from, HANDSHAKE);
            self.agenda.at(self.now + there, (to, Event::Handshake(from, self.now)));
        } else if self.machines[to].node.is_some() {
            self.agenda.at(self.now + there, (from, Event::Dialled(to)));
        } else {
            let wait = if self.machines[to].silent { DIAL_FOR } else { there };
            self.later(wait, from, None, Input::DialFailed(self.names[to]));
        }
    }

    fn on_dialled(&mut self, from: usize, to: usize) {
        self.dialling.remove(&(from, to));
        if self.machines[to].node.is_none() {
            self.input(from, Input::DialFailed(self.names[to]));
            return;
        }
        if self.machines[from].links.contains_key(&to) {
            return;
        }
        self.links_made += 1;
        self.overlay = None;
        let id = self.links_made;
        let wait = self.delay();
        let link = Link { id, last: self.now + wait };
        self.machines[from].links.insert(to, link);
        self.machines[to].links.insert(from, link);
        self.later(wait, to, Some((from, id)), Input::Linked(self.names[from]));
        self.input(from, Input::Linked(self.names[to]));
    }

    fn set_timer(&mut self, machine: usize) {
        let here = &mut self.machines[machine];
        let Some(deadline) = here.node.as_ref().and_then(Node::deadline) else { return };
        let at = deadline.max(self.now);
        if here.timer.is_none_or(|set| at < set) {
            here.timer = Some(at);
            self.agenda.at(at, (machine, Event::Timer(at)));
        }
    }

    fn delay(&mut self) -> Duration {
        LATENCY.mul_f64(1.0 + self.rng.random_range(0.0f64..1.0).powi(4) * 4.0)
    }

    /// Schedules an input of a core. `link` is the one from which it comes, if any.
    fn later(&mut self, wait: Duration, to: usize, link: Option<(usize, u64)>, input: Input) {
        let event = Event::Input { link, input: Box::new(input) };
        self.agenda.at(self.now + wait, (to, event));
    }
}
