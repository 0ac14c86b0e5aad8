//! Measures how long the controller of a large mesh needs to choose GPUs for a job.

use std::collections::BTreeMap;
use std::process::ExitCode;

use gpuvine::core::mesh::gpu_time::GpuTimes;
use gpuvine::core::mesh::reporting::{Facts, Reporting};
use gpuvine::core::scheduler::placement::{TakenGpus, place};
use gpuvine::model::id::{Attempt, GpuUuid, Incarnation, JobId, NodeId, Version};
use gpuvine::model::machine_need::MachineNeed;
use gpuvine::model::report::{Gpu, LeaseState, LeaseView, NodeState, Report};
use gpuvine::model::request::Need;
use gpuvine::model::signed::Key;
use gpuvine::model::time::{Instant, WallTime};

use super::command::table;
use crate::console::print;
use crate::figures::Figure;
use crate::stopwatch::Stopwatch;

const GPUS_PER_NODE: usize = 8;

#[derive(Debug, clap::Args)]
pub(crate) struct Placement {
    /// Sizes of the meshes, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "100,1000,10000")]
    nodes: Vec<u64>,
    /// How often each job is placed
    #[arg(long, default_value_t = 100)]
    rounds: u32,
}

impl Placement {
    pub(crate) fn run(&self) -> ExitCode {
        let measured = self.nodes.iter().map(|nodes| (*nodes, self.measure(*nodes)));
        print(&table(&measured.collect()));
        ExitCode::SUCCESS
    }

    fn measure(&self, nodes: u64) -> Vec<Figure> {
        let mut figures = Vec::new();
        for percent in [0, 50, 95] {
            let reports: Vec<Report> = (0..nodes).map(|number| node(number, percent)).collect();
            let fleet: Vec<&Report> = reports.iter().collect();
            for (what, need) in needs() {
                let (mut times, mut granted) = (Vec::new(), TakenGpus::default());
                for _ in 0..self.rounds {
                    let watch = Stopwatch::start();
                    let found = place(&need, &fleet, |node, gpu| granted.taken(node, gpu));
                    times.push(watch.ms());
                    if let Some((node, _, gpus)) = found {
                        gpus.iter()
                            .for_each(|(gpu, _)| granted.take(node, gpu, need.share_of(gpu)));
                    }
                }
                let what = format!("{percent} % in use: {what}");
                figures.extend(Figure::of(&what, times, "ms"));
            }
        }
        figures
    }
}

fn needs() -> [(&'static str, Need); 5] {
    let need = |gpus| Need { gpus, ..Need::default() };
    let filter = "memory >= 80G & (rack = r7 | rack = r8)".parse().ok();
    [
        ("1 GPU", need(1)),
        ("2 GPUs of a model", Need { model: Some("h100".into()), ..need(2) }),
        ("4 GPUs with a condition", Need { filter, ..need(4) }),
        ("a whole node", need(8)),
        ("a share of a GPU", Need { shared: true, memory_bytes: Some(12 << 30), ..need(1) }),
    ]
}

/// A node of which so many GPUs are in use, in tasks of 1 to 8 GPUs.
pub(crate) fn node(number: u64, percent: u64) -> Report {
    let mut seed = [0; 32];
    seed[..8].copy_from_slice(&number.to_le_bytes());
    let labels = BTreeMap::from([("rack".to_owned(), format!("r{}", number % 40))]);
    let facts = Facts { name: format!("n{number}"), labels, ..Facts::default() };
    let (start, version) = (Incarnation(1), Version(1));
    let times = GpuTimes::new(Vec::new(), Instant::ZERO);
    let key = Key::from_seed(&seed);
    let new = Reporting::new(key, start, version, number, NodeState::Serving, facts, times);
    // Most nodes are full or idle, because the controller fills one after the other.
    let drawn = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    let used = match drawn % 100 {
        it if it >= percent => 0,
        it if it % 10 == 0 => drawn as usize / 100 % GPUS_PER_NODE,
        _ => GPUS_PER_NODE,
    };
    let models = ["NVIDIA A100-SXM4-80GB", "NVIDIA H100 80GB HBM3"];
    let model = models[usize::from(number % 2 == 1)];
    let gpu = |index: usize| Gpu {
        uuid: GpuUuid(format!("GPU-{number}-{index}")),
        index: index as u32,
        model: model.into(),
        memory_bytes: 81_559 << 20,
        lease: (index < used).then(|| lease(number)),
        ..Gpu::default()
    };
    let gpus = (0..GPUS_PER_NODE).map(gpu).collect();
    Report { gpus, ..new.signed().value().clone() }
}

pub(crate) fn lease(number: u64) -> LeaseView {
    LeaseView {
        submitter: None,
        job: JobId::from_bits(number),
        attempt: Attempt(1),
        name: "train.py".into(),
        owner: "ada".into(),
        home: NodeId([1; 32]),
        since: WallTime(0),
        state: LeaseState::Running,
        max_secs: None,
        array: None,
        machine: MachineNeed::default(),
        share_bytes: None,
        excess_bytes: None,
    }
}
