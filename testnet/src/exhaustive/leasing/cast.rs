//! The constants of the model of leases: keys, ids, jobs and outcomes of its two nodes. Each has
//! one GPU, is the home of one job, and is a controller. These three roles fail independently,
//! which includes failures of whole nodes.

use gpuvine::core::jobs::{JobSpec, StartOptions};
use gpuvine::core::mesh::gpu_time::GpuTimes;
use gpuvine::core::mesh::reporting::{Facts, Reporting};
use gpuvine::model::id::{Incarnation, JobId, Leadership, NodeId, Term, Version};
use gpuvine::model::report::{NodeState, Report};
use gpuvine::model::request::Need;
use gpuvine::model::signed::Key;
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::time::{Instant, WallTime};

use super::{Limits, Sabotage};

/// Number of nodes, and therefore of GPUs, jobs and controllers.
pub(super) const NODES: usize = 2;

/// The constants of a model.
#[derive(Debug)]
pub(super) struct Cast {
    pub(super) keys: [Key; NODES],
    pub(super) nodes: [NodeId; NODES],
    pub(super) reports: [Report; NODES],
    pub(super) jobs: [JobId; NODES],
    /// The leadership of each node as controller. The second is higher.
    pub(super) leaderships: [Leadership; NODES],
    pub(super) limits: Limits,
    pub(super) sabotage: Option<Sabotage>,
    /// If set, only this one of the rules in `rules` is checked.
    pub(super) watched: Option<&'static str>,
}

impl Cast {
    pub(super) fn new(limits: Limits, sabotage: Option<Sabotage>) -> Self {
        let mut keys = [1, 2].map(|seed| Key::from_seed(&[seed; 32]));
        // If both have the same term, the higher id wins.
        keys.sort_by_key(Key::id);
        let nodes = keys.each_ref().map(Key::id);
        let terms = if limits.one_term { [1, 1] } else { [1, 2] };
        let leadership = |at: usize| Leadership { term: Term(terms[at]), controller: nodes[at] };
        Self {
            jobs: [0, 1].map(JobId::from_bits),
            leaderships: [leadership(0), leadership(1)],
            reports: keys.each_ref().map(first_report),
            keys,
            nodes,
            limits,
            sabotage,
            watched: None,
        }
    }

    /// The number of a node.
    pub(super) fn node(&self, id: NodeId) -> usize {
        usize::from(id == self.nodes[1])
    }

    /// The number of a job.
    pub(super) fn job(&self, id: JobId) -> usize {
        usize::from(id == self.jobs[1])
    }

    /// Describes a task for people.
    pub(super) fn task(&self, task: TaskId) -> String {
        format!("{}.{}", self.job(task.job), task.attempt)
    }

    pub(super) fn is(&self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    pub(super) fn spec(&self, job: usize) -> JobSpec {
        JobSpec {
            id: self.jobs[job],
            owner: "user".into(),
            in_mesh: false,
            name: "job".into(),
            need: Need { gpus: 1, ..Need::default() },
            task: None,
            directory: None,
            command_line: None,
            submitted: WallTime(0),
            detached: false,
            origin: None,
            secret: 0,
            start: StartOptions::default(),
            priority: 0,
            array: None,
            batch: None,
            gang: None,
            notify: None,
        }
    }

    /// How a task ends on a node. Each has a different exit code, so that none can be confused.
    pub(super) fn outcome(&self, node: usize, task: TaskId) -> Outcome {
        let code = 100 * (node + 1) + 10 * self.job(task.job);
        Outcome::Exited { code: code as i32 + task.attempt.0 as i32 }
    }
}

/// A node's first report, without GPUs. Its version does not matter: a controller in this model
/// knows only one report.
fn first_report(key: &Key) -> Report {
    let facts = Facts { cpus: 1, ..Facts::default() };
    let (start, state) = (Incarnation(1), NodeState::Serving);
    let times = GpuTimes::new(Vec::new(), Instant::ZERO);
    let reporting = Reporting::new(key.clone(), start, Version(1), 0, state, facts, times);
    Report { gpus_unknown: false, ..reporting.signed().value().clone() }
}
