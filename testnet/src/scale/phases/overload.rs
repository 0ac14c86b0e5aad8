//! Runs in which work takes time. Their invariants: when the load ends, the mesh settles; and
//! neither joins nor a long queue replace a controller.

use gpuvine::core::jobs::{self, JobSpec, JobState};
use gpuvine::core::node::{Input, Node};
use gpuvine::model::id::JobId;
use gpuvine::model::request::Need;
use gpuvine::model::time::{Duration, Instant, WallTime};
use rand::RngExt as _;

use super::{IDLE_FOR, PATIENCE, Run, first_words};
use crate::figures::Figure;

/// The part of a core that each daemon gets while the mesh is starved.
const STARVED: f64 = 0.0003;
const STARVED_FOR: Duration = Duration::from_mins(1);
/// The leases that change in that time if the mesh is busy. Their gossip alone is too much.
const STARVED_CHANGES: u32 = 60;

/// The processor time of making a ticket and starting a daemon.
const START: Duration = Duration::from_millis(100);

impl Run<'_> {
    /// Nodes join one by one, and are then starved.
    pub(in crate::scale) fn crowd(mut self, cores: f64) -> Result<Vec<Figure>, String> {
        (self.mesh.cores, self.founders) = (Some(cores), 1);
        (self.told)("joins");
        for machine in 0..self.nodes {
            self.mesh.work(machine, START);
            let node = self.node(machine, (machine > 0).then_some(0));
            let id = node.id();
            self.mesh.start(machine, node);
            first_words(machine).into_iter().for_each(|input| self.mesh.input(machine, input));
            self.until("join", move |it| {
                it.id() != id || it.is_admitted() && !it.election().is_vacant()
            })?;
        }
        self.rest()?;
        let mut figures = vec![self.time("all have joined", self.begun)];
        self.stays_settled("the joins")?;
        self.expect_term(1, "the joins")?;
        figures.push(Figure::new("joins: false deaths", self.mesh.deaths as f64, ""));
        figures.extend(self.starve("starved while idle", cores, 0)?);
        figures.extend(self.starve("starved while busy", cores, STARVED_CHANGES)?);
        Ok(figures)
    }

    /// Starves all nodes for a minute in which so many leases change, and gives them `cores` back.
    fn starve(&mut self, what: &str, cores: f64, changes: u32) -> Result<[Figure; 3], String> {
        (self.told)(what);
        let (term, deaths) = (self.term(), self.mesh.deaths);
        self.mesh.cores = Some(STARVED * self.nodes as f64);
        for _ in 0..changes.max(1) {
            if changes > 0 {
                let machine = self.mesh.rng.random_range(0..self.nodes);
                self.change(machine);
            }
            self.mesh.run(STARVED_FOR / changes.max(1));
        }
        self.mesh.cores = Some(cores);
        let since = self.mesh.now;
        // The backlog may still change what the nodes believe.
        self.mesh.work_off(PATIENCE)?;
        self.rest()?;
        let settled = self.time(&format!("{what}: settled after"), since);
        self.stays_settled(what)?;
        Ok([
            settled,
            Figure::new(format!("{what}: new terms"), (self.term() - term) as f64, ""),
            Figure::new(format!("{what}: false deaths"), (self.mesh.deaths - deaths) as f64, ""),
        ])
    }

    /// Lets the suspicions from a load run out. Fails if any node dies or is elected after that.
    fn stays_settled(&mut self, after: &str) -> Result<(), String> {
        self.mesh.run(IDLE_FOR);
        let (term, deaths) = (self.term(), self.mesh.deaths);
        self.mesh.run(IDLE_FOR);
        let (terms, deaths) = (self.term() - term, self.mesh.deaths - deaths);
        if terms + deaths > 0 {
            return Err(format!("{after}: {terms} terms and {deaths} deaths without any load"));
        }
        self.rest()
    }

    /// The controller is killed while so many jobs wait.
    pub(in crate::scale) fn queue(
        mut self,
        cores: f64,
        jobs: usize,
    ) -> Result<Vec<Figure>, String> {
        self.found()?;
        (self.told)("submitting");
        (0..self.nodes).for_each(|machine| self.change(machine));
        self.mesh.run(Duration::from_secs(2));
        for number in 0..jobs {
            self.submit(1 + number % (self.nodes - 1), 1);
            self.mesh.run(Duration::from_micros(500));
        }
        let knows_all = move |node: &Node| {
            !node.election().is_controller() || node.controller().waiting() >= jobs
        };
        self.until("know all jobs", knows_all)?;
        self.mesh.run(IDLE_FOR);
        self.mesh.cores = Some(cores);
        self.mesh.run(IDLE_FOR);
        let idle = self.mesh.worked.div_duration_f64(IDLE_FOR) * 100.0;
        let mut figures = vec![Figure::new("waiting: % of a core, all nodes", idle, "")];
        (self.told)("a failover");
        let (since, controller) = (self.mesh.now, self.controller()?);
        self.mesh.end(controller, false);
        let new = self.submit(self.nodes - 1, 0);
        self.until("start a new job", move |node| {
            node.jobs().find(new).is_none_or(|it| matches!(it.state, JobState::Starting { .. }))
        })?;
        figures.push(self.time("controller killed: a new job is placed", since));
        self.until("know all jobs", knows_all)?;
        figures.push(self.time("controller killed: all jobs are known", since));
        self.mesh.run(IDLE_FOR);
        self.rest()?;
        self.expect_term(2, "one failover")?;
        Ok(figures)
    }

    fn time(&self, what: &str, since: Instant) -> Figure {
        Figure::new(what, self.mesh.now.since(since).as_secs_f64() * 1_000.0, "ms")
    }

    fn term(&self) -> u64 {
        let nodes = self.mesh.machines.iter().filter_map(|machine| machine.node.as_ref());
        nodes.map(|node| node.election().term().0).max().unwrap_or_default()
    }

    fn expect_term(&self, expected: u64, after: &str) -> Result<(), String> {
        let term = self.term();
        if term > expected {
            let deaths = self.mesh.deaths;
            return Err(format!(
                "term {term} instead of {expected} after {after}, with {deaths} deaths"
            ));
        }
        Ok(())
    }

    fn submit(&mut self, machine: usize, gpus: u32) -> JobId {
        self.jobs += 1;
        let id = JobId::from_bits(self.jobs);
        let spec = JobSpec {
            id,
            in_mesh: false,
            owner: "ada".into(),
            name: "train".into(),
            need: Need { gpus, ..Need::default() },
            task: None,
            directory: None,
            command_line: None,
            submitted: WallTime(self.jobs),
            detached: false,
            origin: None,
            secret: 0,
            start: Default::default(),
            array: None,
            batch: None,
            gang: None,
            priority: 0,
            notify: None,
        };
        self.mesh.input(machine, Input::Job(jobs::Input::Submit(Box::new(spec), Vec::new())));
        id
    }
}
