//! Runs in which work takes time. Their invariant: when the load ends, the mesh settles, and load
//! alone replaces no controller.

use gpuvine::core::jobs::{self, JobSpec, JobState};
use gpuvine::core::node::{Input, Node};
use gpuvine::model::id::JobId;
use gpuvine::model::request::Need;
use gpuvine::model::time::{Duration, Instant, WallTime};

use super::{IDLE_FOR, Run, first_words};
use crate::figures::Figure;

/// The part of a core that each daemon gets while the mesh is starved.
const STARVED: f64 = 0.001;
const STARVED_FOR: Duration = Duration::from_mins(1);

/// The processor time of making a ticket and starting a daemon.
const START: Duration = Duration::from_millis(100);

impl Run<'_> {
    /// Nodes join one by one, and are then starved.
    pub(in crate::scale) fn crowd(mut self, cores: f64) -> Result<Vec<Figure>, String> {
        self.mesh.cores = Some(cores);
        (self.told)("joins");
        for machine in 0..self.nodes {
            let node = self.node(machine, (machine > 0).then_some(0));
            let id = node.id();
            self.mesh.start(machine, node);
            self.mesh.spend(machine, START);
            first_words(machine).into_iter().for_each(|input| self.mesh.input(machine, input));
            self.until("join", move |it| it.id() != id || !it.election().is_vacant())?;
        }
        self.rest()?;
        let mut figures = vec![self.time("all have joined", self.begun)];
        self.expect_term(1, "the joins")?;
        (self.told)("starving");
        let dials = self.mesh.traffic.dials;
        self.mesh.cores = Some(STARVED * self.nodes as f64);
        self.mesh.run(STARVED_FOR);
        self.mesh.cores = Some(cores);
        let since = self.mesh.now;
        self.rest()?;
        self.expect_term(1, "a starved minute")?;
        figures.extend([
            self.time("settled after a starved minute", since),
            Figure::new("dials because of that", self.mesh.traffic.dials - dials, ""),
            Figure::new("false deaths", self.mesh.deaths as f64, ""),
        ]);
        Ok(figures)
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

    fn expect_term(&self, expected: u64, after: &str) -> Result<(), String> {
        let nodes = self.mesh.machines.iter().filter_map(|machine| machine.node.as_ref());
        let term = nodes.map(|node| node.election().term().0).max().unwrap_or_default();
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
