//! One run: starts a mesh and takes one measurement after the other.

mod overload;

use gpuvine::core::executor::ledger::{self, LeaseRecord};
use gpuvine::core::mesh::election::LISTEN;
use gpuvine::core::mesh::reporting::Facts;
use gpuvine::core::node::{Config, Input, MeshSnapshot, Node};
use gpuvine::core::policy::Rights;
use gpuvine::model::id::{Attempt, Incarnation, JobId, Term};
use gpuvine::model::machine_need::MachineNeed;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::report::Gpu;
use gpuvine::model::signed::Key;
use gpuvine::model::task::TaskId;
use gpuvine::model::time::{Duration, Instant, WallTime};
use rand::RngExt as _;

use super::mesh::{Load, Mesh};
use super::watch::Watch;
use crate::figures::Figure;
use crate::sim::machine::new_gpu;
use crate::stopwatch::Stopwatch;

/// The longest time to wait for anything.
const PATIENCE: Duration = Duration::from_secs(120);

const IDLE_FOR: Duration = Duration::from_secs(30);
const BUSY_FOR: Duration = Duration::from_secs(10);

/// Lease changes per second in the whole mesh during the busy phase.
const BUSY_CHANGES: u32 = 20;

/// How many lease changes are measured one by one, and how many nodes are killed in each phase.
const CHANGES: usize = 20;
const KILLS: usize = 3;

/// How long `sleepers` stops a daemon.
const SLEEP_FOR: Duration = Duration::from_secs(3);

/// A mesh that is being measured.
pub(super) struct Run<'a> {
    mesh: Mesh,
    nodes: usize,
    /// How many nodes start with a join order. The others get theirs when they join.
    founders: usize,
    /// How often each node was started.
    starts: Vec<u64>,
    jobs: u64,
    /// Deaths that nodes declared correctly.
    deaths: u64,
    told: &'a mut dyn FnMut(&str),
    stopwatch: Stopwatch,
    begun: Instant,
}

impl<'a> Run<'a> {
    /// Prepares a mesh of `nodes` nodes, and one more that joins later. `told` receives progress
    /// messages.
    pub(super) fn new(nodes: usize, seed: u64, told: &'a mut dyn FnMut(&str)) -> Self {
        let ids = (0..=nodes).map(|index| key(index).id()).collect();
        let mesh = Mesh::new(ids, seed);
        Self {
            begun: mesh.now,
            mesh,
            nodes,
            founders: nodes,
            starts: vec![0; nodes + 1],
            jobs: 0,
            deaths: 0,
            told,
            stopwatch: Stopwatch::start(),
        }
    }

    /// Takes all measurements. Fails if the nodes do not agree on a controller in time.
    pub(super) fn measure(mut self) -> Result<Vec<Figure>, String> {
        self.found()?;
        (self.told)("idle");
        let Load { messages, bytes, dials } = self.load(IDLE_FOR, 0);
        let mut figures = vec![
            Figure::new("links of a node", self.mesh.links(), ""),
            Figure::new("idle: messages per node and second", messages, "/s"),
            Figure::new("idle: bytes per node and second", bytes, "/s"),
            Figure::new("idle: dials per node and second", dials, "/s"),
        ];
        (self.told)("changes");
        figures.extend(self.changes()?);
        (self.told)("busy");
        let busy = self.load(BUSY_FOR, BUSY_CHANGES);
        figures.push(Figure::new("busy: messages per node and second", busy.messages, "/s"));
        figures.push(Figure::new("busy: bytes per node and second", busy.bytes, "/s"));
        (self.told)("sleepers");
        self.sleepers();
        (self.told)("deaths");
        figures.push(self.deaths("killed daemon known dead", false)?);
        figures.push(self.deaths("powerless machine known dead", true)?);
        (self.told)("failovers");
        figures.push(self.failovers("failover, controller killed", false)?);
        figures.push(self.failovers("failover, controller without power", true)?);
        (self.told)("a join");
        figures.extend(self.join()?);
        (self.told)("rest");
        self.rest()?;
        let false_deaths = self.mesh.deaths.saturating_sub(self.deaths);
        let speed = self.mesh.now.since(self.begun).as_secs_f64() / self.stopwatch.ms() * 1_000.0;
        figures.push(Figure::new("false deaths", false_deaths as f64, ""));
        figures.push(Figure::new("virtual seconds per real second", speed, ""));
        Ok(figures)
    }

    /// Starts all nodes with full directories and waits until they follow a controller.
    fn found(&mut self) -> Result<(), String> {
        (self.told)("founding");
        let at = WallTime(1);
        let mut nodes: Vec<Node> = (0..self.nodes).map(|index| self.node(index, None)).collect();
        for (index, node) in nodes.iter_mut().enumerate() {
            // Drop their first effects: all nodes know these reports already.
            let mut out = Outbox::new();
            for input in first_words(index) {
                node.handle(input, self.mesh.now, at, &mut out);
            }
        }
        self.mesh.now = self.mesh.now + Duration::from_secs(2);
        for node in &mut nodes {
            node.handle(Input::Deadline, self.mesh.now, at, &mut Outbox::new());
        }
        let snapshot = MeshSnapshot::of(&nodes, self.mesh.now);
        for (index, node) in nodes.into_iter().enumerate() {
            self.mesh.start(index, node);
        }
        for index in 0..self.nodes {
            self.mesh.call(index, |node, now, out| node.adopt(&snapshot, now, at, out));
        }
        (self.told)("warming up");
        self.until("follow a controller", |node| node.election().leadership().is_some())?;
        self.mesh.run(Duration::from_secs(10));
        Ok(())
    }

    /// Measures the traffic of a node while `changes` leases per second change in the mesh.
    fn load(&mut self, span: Duration, changes: u32) -> Load {
        let before = self.mesh.traffic;
        let steps = changes.max(1) * u32::try_from(span.as_secs()).unwrap_or(u32::MAX);
        for _ in 0..steps {
            if changes > 0 {
                let machine = self.someone();
                self.change(machine);
            }
            self.mesh.run(span / steps);
        }
        let seconds = span.as_secs_f64() * self.nodes as f64;
        let now = self.mesh.traffic;
        Load {
            messages: (now.messages - before.messages) / seconds,
            bytes: (now.bytes - before.bytes) / seconds,
            dials: (now.dials - before.dials) / seconds,
        }
    }

    /// Changes leases one by one and measures when the controller and all others know.
    fn changes(&mut self) -> Result<[Figure; 2], String> {
        let (mut controller, mut all) = (Vec::new(), Vec::new());
        for _ in 0..CHANGES {
            let (machine, leads) = (self.someone(), self.controller()?);
            let Some(node) = &self.mesh.machines[machine].node else { continue };
            let (id, before) = (node.id(), node.report().age());
            self.change(machine);
            let took = self.until("know of a change", move |node| {
                node.directory().get(id).is_some_and(|entry| entry.report().age() > before)
            })?;
            controller.extend(took[leads]);
            all.extend(took.into_iter().flatten());
            // A node gossips its report at most once per second.
            self.mesh.run(Duration::from_millis(1_500));
        }
        Ok([
            times("change known to the controller", controller)?,
            times("change known to all", all)?,
        ])
    }

    /// Stops one percent of the daemons for a while. None of them may be declared dead.
    fn sleepers(&mut self) {
        for _ in 0..2 {
            for _ in 0..self.nodes.div_ceil(100) {
                let machine = self.someone();
                self.mesh.sleep(machine, SLEEP_FOR);
            }
            self.mesh.run(Duration::from_secs(12));
        }
    }

    fn deaths(&mut self, what: &str, silent: bool) -> Result<Figure, String> {
        let mut took = Vec::new();
        for _ in 0..KILLS {
            let machine = self.someone();
            self.mesh.end(machine, silent);
            took.extend(self.death(machine)?);
            self.restart(machine)?;
        }
        times(what, took)
    }

    fn failovers(&mut self, what: &str, silent: bool) -> Result<Figure, String> {
        let mut took = Vec::new();
        for _ in 0..KILLS {
            let machine = self.controller()?;
            let node = self.mesh.machines[machine].node.as_ref();
            let before = node.and_then(|node| node.election().leadership());
            self.mesh.end(machine, silent);
            let follows = move |node: &Node| node.election().leadership() > before;
            took.extend(self.until("follow another controller", follows)?.into_iter().flatten());
            self.death(machine)?;
            self.restart(machine)?;
        }
        times(what, took)
    }

    /// Waits until all nodes know that a daemon has ended. Returns how long each of them took.
    fn death(&mut self, machine: usize) -> Result<Vec<Duration>, String> {
        let id = self.mesh.names[machine];
        let took = self.until("know of a death", move |node| {
            node.directory().get(id).is_none_or(|entry| !entry.is_alive())
        })?;
        let took: Vec<Duration> = took.into_iter().flatten().collect();
        self.deaths += took.len() as u64;
        Ok(took)
    }

    fn restart(&mut self, machine: usize) -> Result<(), String> {
        self.start(machine)?;
        self.mesh.run(Duration::from_secs(5));
        Ok(())
    }

    /// Starts a daemon that knows the address of another node, and waits until all nodes know.
    fn start(&mut self, machine: usize) -> Result<Vec<Option<Duration>>, String> {
        let other = self.someone();
        let node = self.node(machine, Some(other));
        self.mesh.start(machine, node);
        for input in first_words(machine) {
            self.mesh.input(machine, input);
        }
        let (id, start) = (self.mesh.names[machine], Incarnation(self.starts[machine]));
        self.until("know of a start", move |node| {
            let entry = node.directory().get(id).filter(|entry| entry.is_alive());
            entry.is_some_and(|entry| entry.report().incarnation >= start)
        })
    }

    /// Adds a new node. Measures when all others know it, and when it knows all others.
    fn join(&mut self) -> Result<[Figure; 2], String> {
        let since = self.mesh.now;
        let known = self.start(self.nodes)?;
        let (id, all) = (self.mesh.names[self.nodes], self.nodes + 1);
        self.until("know all others", move |node| {
            node.id() != id || node.directory().living() == all
        })?;
        let took = self.mesh.now.since(since).as_secs_f64() * 1_000.0;
        let known = times("joiner known to all", known.into_iter().flatten().collect())?;
        Ok([known, Figure::new("joiner knows all", took, "ms")])
    }

    /// Waits until all nodes have the same directory, consider each other alive, and follow the
    /// same controller.
    fn rest(&mut self) -> Result<(), String> {
        let until = self.mesh.now + PATIENCE;
        loop {
            let nodes = self.mesh.machines.iter().filter_map(|machine| machine.node.as_ref());
            let view = |node: &Node| {
                let directory = node.directory();
                (directory.living(), directory.digest(), node.election().leadership())
            };
            let views: Vec<_> = nodes.map(view).collect();
            let (all, (_, digest, leadership)) = (views.len(), views[0]);
            let count = views.iter().filter(|it| **it != (all, digest, leadership)).count();
            if count == 0 {
                return Ok(());
            }
            if self.mesh.now >= until {
                return Err(format!("{count} of {all} nodes still disagree with the others"));
            }
            self.mesh.run(Duration::from_millis(500));
        }
    }

    /// Creates or ends a lease on a node's GPU.
    fn change(&mut self, machine: usize) {
        let Some(node) = &self.mesh.machines[machine].node else { return };
        let Some(gpu) = node.ledger().gpus().pop() else { return };
        if let Some(lease) = gpu.lease {
            let task = TaskId { job: lease.job, attempt: lease.attempt, rank: 0 };
            self.mesh.input(machine, Input::Ledger(ledger::Input::Gone { task }));
            self.mesh.input(machine, Input::Ledger(ledger::Input::Acknowledged { task }));
            return;
        }
        self.jobs += 1;
        let task = TaskId { job: JobId::from_bits(self.jobs), attempt: Attempt(1), rank: 0 };
        let lease = LeaseRecord {
            submitter: None,
            task,
            gpus: vec![(gpu.uuid, gpu.seq.next())],
            home: self.mesh.names[machine].into(),
            owner: "ada".into(),
            name: "train".into(),
            since: WallTime(1),
            max_secs: None,
            array: None,
            port: None,
            team: Vec::new(),
            machine: MachineNeed::default(),
            share_bytes: None,
        };
        self.mesh.input(machine, Input::Ledger(ledger::Input::Adopt(lease)));
    }

    /// Chooses a running node that is not the controller and not among the next candidates.
    fn someone(&mut self) -> usize {
        let first = self.nodes.min(8) / 2;
        loop {
            let machine = self.mesh.rng.random_range(first..self.nodes);
            let node = self.mesh.machines[machine].node.as_ref();
            if node.is_some_and(|node| !node.election().is_controller()) {
                return machine;
            }
        }
    }

    fn controller(&self) -> Result<usize, String> {
        let leads = |node: &Node| node.election().is_controller();
        let machines = self.mesh.machines.iter();
        let mut nodes = machines.map(|machine| machine.node.as_ref());
        nodes.position(|node| node.is_some_and(leads)).ok_or_else(|| "no controller".into())
    }

    /// Waits until all running nodes know something. Returns how long each of them took.
    fn until(
        &mut self,
        to_do: &str,
        knows: impl Fn(&Node) -> bool + 'static,
    ) -> Result<Vec<Option<Duration>>, String> {
        let nodes = self.mesh.machines.iter().map(|machine| machine.node.as_ref());
        self.mesh.watch = Some(Watch::new(nodes, self.mesh.now, knows));
        self.mesh.run(PATIENCE);
        match self.mesh.watch.take() {
            Some(Watch { missing, .. }) if missing > 0 => {
                Err(format!("{missing} nodes do not {to_do} after {PATIENCE:?}"))
            }
            watch => Ok(watch.map(|watch| watch.took).unwrap_or_default()),
        }
    }

    /// Creates the core for the next start of a node's daemon.
    fn node(&mut self, index: usize, bootstrap: Option<usize>) -> Node {
        self.starts[index] += 1;
        let facts = Facts {
            name: format!("n{index}"),
            cpus: 64,
            memory_bytes: 512 << 30,
            software: "simulated".into(),
            ..Facts::default()
        };
        let config = Config {
            key: key(index),
            incarnation: Incarnation(self.starts[index]),
            term: Term(0),
            seniority: (index < self.founders).then_some(index as u64),
            rights: Rights::ALL,
            user: None,
            unproven_rights: Rights::ALL,
            facts,
            bootstrap: bootstrap.map(|other| format!("m{other}")).into_iter().collect(),
            remembered: Vec::new(),
            reports: Vec::new(),
            seed: self.mesh.rng.random(),
            listen: LISTEN,
            tasks_max: 256,
            keep_jobs: 10_000,
        };
        Node::new(config, self.mesh.now)
    }
}

/// The distribution of durations.
fn times(what: &str, took: Vec<Duration>) -> Result<Figure, String> {
    let ms = took.into_iter().map(|took| took.as_secs_f64() * 1_000.0).collect();
    Figure::of(what, ms, "ms").ok_or_else(|| format!("{what}: nothing was measured"))
}

/// The first inputs of a core after a start.
fn first_words(index: usize) -> [Input; 2] {
    [Input::Addresses(vec![format!("m{index}")]), Input::Inventory(vec![gpu(index)], None)]
}

fn key(index: usize) -> Key {
    let mut seed = [9; 32];
    seed[..8].copy_from_slice(&(index as u64 + 1).to_le_bytes());
    Key::from_seed(&seed)
}

/// A GPU whose model has a name of realistic length.
fn gpu(index: usize) -> Gpu {
    Gpu { model: "NVIDIA H100 80GB HBM3".into(), ..new_gpu(index, 0) }
}
