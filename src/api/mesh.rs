//! The whole mesh in one answer: its nodes with their GPUs, and the jobs of all homes.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{GpuStatus, JobView, NodeStatus};

/// The parameters of `GET /v1/mesh`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct MeshQuery {
    /// The `version` of the last answer. The next one comes after a change, or after 5 s.
    pub after: Option<u64>,
}

/// `GET /v1/mesh`: all nodes and GPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MeshView {
    /// Changes whenever a node, a GPU, its load or a job does.
    pub version: u64,
    /// Changes whenever a job does, so that a client knows when to list the jobs again.
    pub jobs_version: u64,
    /// The time on the node that answers.
    pub at: String,
    /// The mesh's id.
    pub mesh: String,
    /// The members, in join order.
    pub nodes: Vec<MeshNode>,
    /// Jobs of all homes that wait.
    pub jobs_waiting: usize,
    /// Jobs of all homes that start or run.
    pub jobs_running: usize,
}

/// A member with its GPUs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MeshNode {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: NodeStatus,
    /// Whether it is the controller.
    pub controller: bool,
    /// Whether it is the node that answers.
    pub me: bool,
    /// Whether it is down, or does not tell the load of its GPUs. Its values are then old.
    pub is_silent: bool,
    /// Seconds since it has told the load of its GPUs; `None` if it has not yet.
    pub age_secs: Option<u64>,
    /// Its problems, and why it is drained.
    pub note: Option<String>,
    /// What its tasks can use although it was not given to them, such as `memory`.
    #[serde(default)]
    pub not_enforced: Vec<String>,
    /// Logical CPUs.
    pub cpus: u32,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Labels set by its operator.
    pub labels: BTreeMap<String, String>,
    /// Version of its daemon.
    pub version: String,
    /// Whether the machine stays on; `None` if its version does not say.
    pub always_on: Option<bool>,
    /// Its GPUs.
    pub gpus: Vec<MeshGpu>,
}

/// A GPU with its last known load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MeshGpu {
    /// Its index on the node.
    pub index: u32,
    /// The driver's UUID for it.
    pub uuid: String,
    /// Its model.
    pub model: String,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Its state.
    pub state: GpuStatus,
    /// Why it is not free, if no job explains that.
    pub why: Option<String>,
    /// Utilization in percent.
    pub utilization: Option<u8>,
    /// Bytes of memory that are used.
    pub memory_used_bytes: Option<u64>,
    /// The power that it uses, in watts.
    pub power_watts: Option<u32>,
    /// Its temperature in degrees Celsius.
    pub temperature: Option<u32>,
    /// The jobs that have it. There are several only if they share it.
    pub jobs: Vec<GpuJob>,
    /// The waiting job, the user or the group for which it is kept, for people.
    #[serde(default)]
    pub reserved_for: Option<String>,
}

impl MeshGpu {
    /// Whether it is free, and not kept for anybody.
    pub(crate) fn is_open(&self) -> bool {
        self.state == GpuStatus::Free && self.reserved_for.is_none()
    }
}

/// A job that has a GPU.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GpuJob {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub owner: String,
    /// For an array: the index of the element that has the GPU, or a range such as `8-15`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elements: Option<String>,
    /// Since when it has the GPU.
    pub since: String,
    /// When it gives the GPU back at the latest, if it has a time limit.
    pub ends_by: Option<String>,
    /// Whether it has agreed to give way.
    #[serde(default)]
    pub preemptible: bool,
    /// Whether it has been told to.
    #[serde(default)]
    pub gives_way: bool,
}

impl GpuJob {
    /// Its name, for an array with the element: `sweep.7`.
    pub(crate) fn label(&self) -> String {
        match &self.elements {
            Some(elements) => format!("{}.{elements}", self.name),
            None => self.name.clone(),
        }
    }
}

/// The parameters of `GET /v1/mesh/jobs`. A job has to fulfil all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct JobsQuery {
    /// States, separated by commas. `active` stands for waiting, starting and running, and `ended`
    /// for all others.
    pub state: Option<String>,
    /// The name of the owner.
    pub owner: Option<String>,
    /// The name of a node on which the job runs or ran.
    pub node: Option<String>,
    /// Words, each of which is a part of the job's id, name, owner, node or state. Ignores case.
    pub text: Option<String>,
    /// Leaves out jobs that have ended before this time.
    pub since: Option<String>,
    /// Most jobs in the answer, from 1 to 1,000; 200 by default.
    pub limit: Option<usize>,
    /// The `next` of the page before.
    pub page: Option<String>,
    /// Sorts by `id`, `name`, `owner`, `state`, `gpus`, `node` or `time`; `-name` reverses that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sort: Option<String>,
}

/// `GET /v1/mesh/jobs`: running jobs with the latest first, then the queue in its order, then ended
/// jobs with the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobPage {
    /// The jobs of this page.
    pub jobs: Vec<MeshJob>,
    /// The number of jobs on all pages.
    pub total: usize,
    /// The `page` of the next request, if there are more.
    pub next: Option<String>,
    /// The `cursor` for the events after this list.
    pub cursor: String,
    /// The homes whose jobs are old or missing.
    pub silent: Vec<SilentNode>,
}

/// A job of any home. Also the answer to `GET /v1/mesh/jobs/{job}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MeshJob {
    /// The job. Without `may_access`, it has no command and only reasons that concern the queue.
    #[serde(flatten)]
    pub job: JobView,
    /// Whether the caller may read its output and cancel it.
    pub may_access: bool,
    /// Its place in the queue, from 1, if it waits for GPUs.
    pub position: Option<u32>,
    /// When it is expected to start, if the time limits of other jobs tell that.
    pub expected_start: Option<String>,
    /// The model of GPU that it asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Its time limit.
    pub time_limit_secs: Option<u64>,
}

/// A node whose part of an answer is old or missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SilentNode {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Why, as the rest of a sentence that begins with the name: `does not answer`.
    pub why: String,
    /// The age of what is shown of it; `None` if nothing is.
    pub age_secs: Option<u64>,
}

/// For example `gpu7 does not answer`.
impl fmt::Display for SilentNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.why)
    }
}
