//! How jobs see each other's results: the stages whose results a job starts with, and the paths in
//! which several jobs work at the same time.
//!
//! The submitter's node signs a [`Plan`], which travels in a variable of the task. With it, the
//! executor asks where the stages have run, and gets their results from those nodes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::cbor::is_default;
use super::files::{is_in_or_at, is_path};
use super::id::{Attempt, JobId, NodeId, as_text};
use super::signed::Signable;
use super::task::TaskId;
use super::time::WallTime;

/// The variable with a signed [`Plan`], as CBOR in base64. The task does not get it.
pub(crate) const PLAN: &str = "GPUVINE_PLAN";

/// Most stages whose results a job gets from nodes, and most paths that it shares.
pub(crate) const STAGES_MAX: usize = 1_000;
pub(crate) const SHARED_MAX: usize = 32;

/// How a refusal begins if results are out of reach. Their job waits, however often it hears that.
pub(crate) const AWAITS_RESULTS: &str = "waiting for the results of ";

/// Why a job has no [`Whereabouts`] if it has left no results.
pub(crate) const LOST: &str = "it was lost with its node";

/// What connects a job with others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Pipeline {
    /// The path of the project on the user's machine.
    pub(crate) root: String,
    /// The ids of the stages directly before the job.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) after: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) shared: Vec<SharedPath>,
    /// In a submission: all stages whose results the user's machine lacks, earlier ones first.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) stages: Vec<Stage>,
    /// In a submission: the user's folder with the records of shared paths.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) registry: String,
    /// In an explanation: the ids of the nodes that could run the job, the best first.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) nodes: Vec<String>,
}

/// A file or folder of a project that is on one node for as long as jobs use it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct SharedPath {
    /// Random. The path gets a new one when it has come home, or moves to another node.
    #[serde(with = "as_text")]
    pub(crate) id: JobId,
    #[serde(with = "as_text")]
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    /// Relative to the project.
    pub(crate) path: String,
    pub(crate) is_folder: bool,
}

/// An earlier job, or a path that earlier jobs have shared.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Stage {
    pub(crate) id: JobId,
    /// The positions of the stages directly before it.
    pub(crate) after: Vec<usize>,
    /// Whether it has named its results. Otherwise a job may start without what it has written.
    pub(crate) is_named: bool,
    /// When it ended, if that was before the submission. Files that its user has changed since
    /// then replace its results.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) ended: Option<WallTime>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) shared: Option<SharedPath>,
}

/// Lets the nodes that have it read the results of its stages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The submitter's account, and the credential of its node.
    pub(crate) account: String,
    pub(crate) proof: ByteBuf,
    pub(crate) pipeline: Pipeline,
}

impl Signable for Plan {
    const CONTEXT: &'static [u8] = b"gpuvine/plan/1\0";
}

/// A task that has results of an ended job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ran {
    pub(crate) task: TaskId,
    pub(crate) node: NodeId,
    /// The positions of its elements, if the job is an array.
    pub(crate) elements: std::ops::Range<u32>,
}

/// The tasks of an ended job, earlier ones first, or why its results are not known.
pub(crate) type Whereabouts = Result<Vec<Ran>, String>;

impl SharedPath {
    /// Requests for files name a shared path like a task. No task has the attempt 0.
    pub(crate) const fn task(&self) -> TaskId {
        TaskId { job: self.id, attempt: Attempt(0), rank: 0 }
    }

    /// The id of the shared path that a request means, if it means no task.
    pub(crate) fn id_in(task: TaskId) -> Option<JobId> {
        (task.attempt.0 == 0).then_some(task.job)
    }
}

/// Whether one of two paths is the other, or in it.
pub(crate) fn overlap(one: &[u8], other: &[u8]) -> bool {
    is_in_or_at(one, other) || is_in_or_at(other, one)
}

impl Pipeline {
    /// Whether a node can act on it. A shared path in another one could be a link to anywhere.
    pub(crate) fn is_valid(&self) -> bool {
        let is_apart = |(at, shared): (usize, &SharedPath)| {
            let path = shared.path.as_bytes();
            let mut others = self.shared[..at].iter();
            is_path(path)
                && shared.node_name.len() <= 256
                && others.all(|it| it.id != shared.id && !overlap(it.path.as_bytes(), path))
        };
        let is_in_order = |(at, stage): (usize, &Stage)| {
            stage.after.len() <= at && stage.after.iter().all(|before| *before < at)
        };
        self.stages.len().max(self.after.len()) <= STAGES_MAX
            && self.shared.len() <= SHARED_MAX
            && self.root.len().max(self.registry.len()) < 4_096
            && self.after.iter().all(|id| id.parse::<JobId>().is_ok())
            && self.shared.iter().enumerate().all(is_apart)
            && self.stages.iter().enumerate().all(is_in_order)
    }

    /// For each stage of a valid pipeline, the positions of all that come before it.
    pub(crate) fn ancestors(&self) -> Vec<BTreeSet<usize>> {
        let mut all: Vec<BTreeSet<usize>> = Vec::new();
        for stage in &self.stages {
            let mut own = BTreeSet::new();
            for before in BTreeSet::from_iter(stage.after.iter().copied()).into_iter().rev() {
                if own.insert(before) {
                    own.extend(all.get(before).into_iter().flatten());
                }
            }
            all.push(own);
        }
        all
    }

    /// The jobs whose results must reach the user's folder before those of this one.
    pub(crate) fn jobs_with_results(&self) -> impl Iterator<Item = JobId> {
        self.stages.iter().filter(|it| it.is_named && it.shared.is_none()).map(|it| it.id)
    }
}
