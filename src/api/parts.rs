//! The parts of a job: the elements of an array, and the tasks on several nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{JobStatus, if_known};

/// The tasks of a job over several nodes. `JOB.RANK` names one of them where a job is expected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GangView {
    /// The number of nodes. `gpus_needed` is for each.
    pub nodes: u32,
    /// The tasks by rank, once they have nodes.
    pub tasks: Vec<RankView>,
    /// The rank of the first task that failed.
    pub failed: Option<u32>,
}

/// One of these tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RankView {
    /// The name of its node.
    pub node_name: String,
    /// Its GPUs, as `index (model)`.
    pub gpus: Vec<String>,
    /// Its state.
    pub state: JobStatus,
    /// Its exit code, if it has ended.
    pub exit_code: Option<i32>,
}

/// How far an array is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArrayView {
    /// The indexes of its elements and how many may run at the same time, e.g. `0-99%10`.
    pub spec: String,
    /// Elements that have not started yet.
    pub waiting: u32,
    /// Elements that are running or about to start.
    pub running: u32,
    /// Elements that ended with exit code 0.
    pub succeeded: u32,
    /// Elements that ended otherwise.
    pub failed: u32,
    /// Elements that never ran, because their user cancelled them.
    pub cancelled: u32,
    /// The elements that failed, by how they ended.
    #[serde(default, deserialize_with = "if_known")]
    pub failures: Vec<FailureView>,
    /// How many failed elements are missing in `failures`, because there are too many.
    #[serde(default)]
    pub failures_missing: u32,
    /// The indexes of the elements that have not started, such as `2-9`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waiting_indexes: String,
    /// Those of the elements that a running task has. It runs short ones one after the other.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub running_indexes: String,
    /// Those of the cancelled elements, unless there are too many.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cancelled_indexes: String,
}

/// Elements that failed in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailureView {
    /// Their indexes, as `--array` reads them: `3,10-17`.
    pub indexes: String,
    /// Exit code as a shell reports it. `None` if their nodes were lost.
    pub exit_code: Option<i32>,
    /// How they ended, as text for the user.
    pub reason: String,
}
