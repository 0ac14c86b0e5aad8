//! How jobs see each other's results: the stages whose results a job starts with, and the paths in
//! which several jobs work at the same time.
//!
//! The submitter's node signs a [`Plan`], which is an option of the task. With it, the
//! executor asks where the stages have run, and gets their results from those nodes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::cbor::is_default;
use super::files::{is_in_or_at, is_path};
use super::gang::NODES_MAX;
use super::id::{JobId, NodeId, as_text};
use super::signed::Signable;
use super::task::TaskId;
use super::time::WallTime;

/// Most stages whose results a job gets from nodes, and most paths that it shares.
pub(crate) const STAGES_MAX: usize = 1_000;
pub(crate) const SHARED_MAX: usize = 32;

/// Most bytes of a path on Linux, with the NUL at its end.
const PATH_MAX: usize = 4_096;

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
    /// Whether another machine has submitted one of the stages before the job.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_foreign: bool,
    /// In a submission: all stages whose results the user's machine lacks, earlier ones first.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) stages: Vec<Stage>,
    /// In a submission: the files that the job gets from the nodes of earlier jobs.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) lent: Vec<Lent>,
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
    #[serde(rename = "pipeline")]
    pub(crate) inputs: PlannedInputs,
}

/// The part of a [`Pipeline`] that the executor needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PlannedInputs {
    /// The path of the project on the user's machine.
    pub(crate) root: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) shared: Vec<SharedPath>,
    /// All stages whose results the user's machine lacks, earlier ones first.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) stages: Vec<Stage>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) lent: Vec<Lent>,
}

/// How far a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum JobPhase {
    Running,
    /// It was cancelled or has given way, so its tasks had time to save.
    Stopped,
    Failed,
    Succeeded,
}

/// Results of an ended job that a new job gets from nodes, and not from its user's machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Lent {
    pub(crate) job: JobId,
    pub(crate) phase: JobPhase,
    /// The files and folders. The files that the new job has itself stay as they are.
    pub(crate) paths: Vec<ByteBuf>,
    /// How many files and links the job gets there.
    #[serde(default)]
    pub(crate) files: usize,
    /// The submitter's daemon adds them, because it may be off when the new job starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tasks: Vec<Ran>,
}

impl Signable for Plan {
    const CONTEXT: &'static [u8] = b"gpuvine/plan/1\0";
}

/// A task that has results of an ended job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Ran {
    pub(crate) task: TaskId,
    pub(crate) node: NodeId,
    /// The positions of its elements, if the job is an array.
    pub(crate) elements: std::ops::Range<u32>,
}

/// The tasks of an ended job, earlier ones first, or why its results are not known.
pub(crate) type Whereabouts = Result<Vec<Ran>, String>;

/// Whether one of two paths is the other, or in it.
pub(crate) fn overlap(one: &[u8], other: &[u8]) -> bool {
    is_in_or_at(one, other) || is_in_or_at(other, one)
}

impl PlannedInputs {
    /// Whether a node can use them. A shared path in another one could be a link to anywhere.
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
        self.stages.len() + self.lent.len() <= STAGES_MAX
            && self.lent.iter().all(|lent| lent.tasks.len() <= NODES_MAX as usize)
            && self.shared.len() <= SHARED_MAX
            && self.root.len() < PATH_MAX
            && self.shared.iter().enumerate().all(is_apart)
            && self.stages.iter().enumerate().all(is_in_order)
    }

    /// The jobs and shared paths whose results the job reads.
    pub(crate) fn sources(&self) -> impl Iterator<Item = JobId> {
        self.stages.iter().map(|stage| stage.id).chain(self.lent.iter().map(|lent| lent.job))
    }

    /// For each stage of valid inputs, the positions of all that come before it.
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
}

impl Pipeline {
    /// What the executor needs, if the pipeline is valid.
    pub(crate) fn inputs(&self) -> Option<PlannedInputs> {
        let Self { root, shared, stages, lent, .. } = self.clone();
        let is_valid = self.after.len() <= STAGES_MAX
            && self.registry.len() < PATH_MAX
            && self.after.iter().all(|id| id.parse::<JobId>().is_ok());
        Some(PlannedInputs { root, shared, stages, lent })
            .filter(|inputs| is_valid && inputs.is_valid())
    }

    /// The jobs whose results must reach the user's folder before those of this one.
    pub(crate) fn jobs_with_results(&self) -> impl Iterator<Item = JobId> {
        self.stages.iter().filter(|it| it.is_named && it.shared.is_none()).map(|it| it.id)
    }
}
