//! The machines and the users of a watched mesh, drawn from its seed.

use gpuvine::core::jobs::JobState;
use gpuvine::model::id::JobId;
use gpuvine::model::request::Need;
use gpuvine::model::time::Duration;
use rand::RngExt as _;
use rand::rngs::ChaCha12Rng;

use crate::sim::machine::Temper;
use crate::sim::options::{Fault, Faults, Options, Wishes};
use crate::sim::world::World;
use crate::sim::world::watched::Label;

/// The users, each with the names of their jobs.
pub(super) const USERS: [(&str, [&str; 2]); 6] = [
    ("ada", ["llama-finetune", "lora-sweep"]),
    ("chen", ["diffusion", "sample-grid"]),
    ("ines", ["protein-fold", "docking"]),
    ("kofi", ["speech-train", "speech-eval"]),
    ("mei", ["rl-rollouts", "reward-model"]),
    ("omar", ["weather", "hindcast"]),
];

/// How many GPUs a machine has, and how many a job needs. Each entry is equally likely.
const MACHINE_GPUS: [usize; 4] = [8, 4, 4, 2];
const JOB_GPUS: [u32; 8] = [1, 1, 1, 2, 2, 4, 4, 8];

/// The least latency of a message: that between the sites of one country.
const LATENCY: Duration = Duration::from_millis(10);

/// Most jobs per second that fill the mesh. Every node handles the reports of every job, so the
/// jobs of a large mesh run longer and are not more frequent.
const RATE_MAX: f64 = 1.5;

/// The least mean run time of a job, in seconds.
const RUNS_MIN: f64 = 40.0;

/// The demand as a share of all GPUs changes between these, so that a queue comes and goes.
const DEMAND: [f64; 2] = [1.2, 0.6];
const DEMAND_LASTS_SECS: u64 = 90;

/// At most so many first jobs come quickly, so that the mesh is not empty for long.
const FIRST_JOBS_MAX: f64 = 80.0;
const FIRST_JOBS_EVERY: Duration = Duration::from_millis(100);

/// A user with so many waiting jobs submits no more.
const WAITING_MAX: usize = 4;

/// The GPUs of each node and of each job in a mesh that is filled at its start.
const WHOLE_NODE: u32 = 8;

/// The homes of those jobs, and the time between two of them.
const HOMES: usize = 10;
const FILLED_EVERY: Duration = Duration::from_millis(1);

/// What decides a watched world, besides its clicks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) seed: u64,
    /// So many long jobs come at the start, and no others.
    pub(super) jobs: Option<u32>,
}

/// A world whose users are about to submit jobs.
pub(super) fn world(Setup { nodes, seed, jobs }: Setup) -> World {
    let options = options(nodes, seed);
    let Some(jobs) = jobs else {
        let mut world = World::watched(options);
        Workload::begin(&mut world);
        return world;
    };
    let mut world = World::watched(Options { gpus: vec![WHOLE_NODE as usize; nodes], ..options });
    for number in 0..jobs {
        let home = nodes - 1 - number as usize % HOMES;
        world.after(Duration::from_secs(2) + FILLED_EVERY * number, move |world| {
            submit_long(world, home, format!("train-{number}"), WHOLE_NODE);
        });
    }
    world
}

/// Submits a job that runs for a day.
pub(super) fn submit_long(world: &mut World, home: usize, name: String, gpus: u32) {
    let mut rng = world.options.rng(7);
    rng.set_stream(world.tempers.len() as u64);
    let job = JobId::from_bits(rng.random());
    world.set_label(job, Label { owner: USERS[home % USERS.len()].0.into(), name });
    let runs = Duration::from_hours(24);
    let limit_secs = Some(runs.as_secs());
    let temper = Temper { runs, limit_secs, detached: true, ..Temper::default() };
    world.submit(home, job, Need { gpus, ..Need::default() }, temper);
}

fn options(nodes: usize, seed: u64) -> Options {
    // With `Sleep`, all machines with GPUs are always on. No fault happens by itself.
    let faults = Some(Faults([Fault::Sleep].into()));
    let drawn = Options::draw(seed, &Wishes { nodes: Some(nodes), faults, ..Wishes::default() });
    let mut rng = drawn.rng(5);
    // The first machine can run every job.
    let kind = |machine| if machine == 0 { 0 } else { rng.random_range(0..MACHINE_GPUS.len()) };
    let gpus = (0..nodes).map(kind).map(|kind| MACHINE_GPUS[kind]).collect();
    Options { gpus, latency: LATENCY, ..drawn }
}

/// Users who submit jobs for as long as the world runs.
#[derive(Debug)]
struct Workload {
    rng: ChaCha12Rng,
    /// Jobs per second that keep all GPUs busy.
    rate: f64,
    /// The mean run time of a job, in seconds.
    runs: f64,
    first_jobs: u32,
    submitted: u32,
}

impl Workload {
    fn begin(world: &mut World) {
        let mean_gpus = f64::from(JOB_GPUS.iter().sum::<u32>()) / JOB_GPUS.len() as f64;
        let at_once = world.options.gpus.iter().sum::<usize>() as f64 / mean_gpus;
        let runs = (at_once / RATE_MAX).max(RUNS_MIN);
        let first_jobs = (at_once * 0.6).min(FIRST_JOBS_MAX) as u32;
        let rng = world.options.rng(6);
        let workload = Self { rng, rate: at_once / runs, runs, first_jobs, submitted: 0 };
        world.after(Duration::from_secs(1), move |world| workload.on_due(world));
    }

    fn on_due(mut self, world: &mut World) {
        self.submit(world);
        let period = world.elapsed().as_secs() / DEMAND_LASTS_SECS;
        let mean = 1.0 / (self.rate * DEMAND[period as usize % DEMAND.len()]);
        let wait = match self.submitted < self.first_jobs {
            true => FIRST_JOBS_EVERY,
            false => Duration::from_secs_f64(mean * self.rng.random_range(0.0..2.0)),
        };
        world.after(wait, move |world| self.on_due(world));
    }

    fn submit(&mut self, world: &mut World) {
        let user = self.rng.random_range(0..USERS.len());
        let (owner, names) = USERS[user];
        let name = names[self.rng.random_range(0..names.len())];
        let job = JobId::from_bits(self.rng.random());
        let gpus = JOB_GPUS[self.rng.random_range(0..JOB_GPUS.len())];
        let runs = Duration::from_secs_f64(self.runs * self.rng.random_range(0.2..1.8));
        let code = i32::from(self.rng.random_bool(0.08));
        // Users are spread over the join order, and none is on the first controller.
        let home = (user + 1) * (world.machines.len() - 1) / USERS.len();
        let Some(node) = &world.machines[home].node else { return };
        let waiting = node.jobs().iter().filter(|it| matches!(it.state, JobState::Waiting { .. }));
        if waiting.count() >= WAITING_MAX {
            return;
        }
        self.submitted += 1;
        let name = format!("{name}-{}", self.submitted);
        world.set_label(job, Label { owner: owner.into(), name });
        let limit_secs = Some((runs.as_secs() + 10).next_multiple_of(30));
        let temper = Temper { runs, code, limit_secs, detached: true, ..Temper::default() };
        world.submit(home, job, Need { gpus, ..Need::default() }, temper);
    }
}
