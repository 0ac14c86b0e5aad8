//! The local API: its types, used by the daemon and the command line, and its client.
//!
//! JSON over HTTP/1.1 on a Unix socket. Times are UTC in ISO 8601. See `docs/reference/api.md`.

pub(crate) mod admin;
pub(crate) mod all_jobs;
pub mod attach;
pub mod client;
mod codes;
pub(crate) mod disk;
#[doc(hidden)]
pub mod events;
mod gpus;
#[doc(hidden)]
pub mod history;
pub(crate) mod json;
pub(crate) mod lending;
pub(crate) mod maintenance;
#[doc(hidden)]
pub mod mesh;
pub mod messages;
mod parts;
pub mod process;
pub(crate) mod services;
mod submit;

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

pub use self::client::{Explained, ExplainedNode, Revision};
pub(crate) use self::codes::Code;
pub use self::codes::{
    AMBIGUOUS_JOB, ENDED, NO_ANSWER, NO_SUCH_ELEMENT, NO_SUCH_JOB, NOT_READY, NOT_RUNNING,
    NOT_STORED, PORT_CLOSED, STOPPING,
};
pub use self::gpus::{GpuView, ShareView};
pub use self::parts::{ArrayView, FailureView, GangView, RankView};
pub use self::submit::{Submit, SubmitAfter, SubmitFiles, SubmitNotify};
pub use crate::core::jobs::ExpectedEnd;
pub use crate::core::node::snapshot::{
    Candidates, ElementsWithOutput, GpuStatus, JobReason, JobStatus, NodeRef, NodeRefusal,
    NodeStatus,
};
pub use crate::model::command_line::CommandLine;
pub use crate::model::data::SubmitData;
pub use crate::model::notify::{
    Notification, NotificationStatus, Notifications, NotifyEvent, NotifyFormat, NotifyUrl, UrlError,
};
pub use crate::model::results::{DeliveryState, Results};

/// The header with the key of a task that asks.
pub(crate) const TASK_KEY_HEADER: &str = "gpuvine-task-key";

/// `GET /v1/status`: this node and its mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// This node's id.
    pub node: String,
    /// This node's name.
    pub name: String,
    /// The mesh's id.
    pub mesh: String,
    /// Version of the daemon.
    pub version: String,
    /// Its state.
    pub state: NodeStatus,
    /// How many times this node has been started.
    pub incarnation: u64,
    /// Seconds since the daemon started.
    pub uptime_secs: u64,
    /// Multiaddresses on which it listens.
    pub addresses: Vec<String>,
    /// The controller, if this node knows one.
    pub controller: Option<ControllerView>,
    /// Members that are alive, including this one.
    pub members_alive: usize,
    /// All known members, dead or alive.
    pub members_known: usize,
    /// Open connections to other nodes.
    pub links: usize,
    /// GPUs of living members.
    pub gpus_total: usize,
    /// How many of them are free.
    pub gpus_free: usize,
    /// Waiting jobs that were submitted on this node.
    pub jobs_waiting: usize,
    /// Running jobs that were submitted on this node.
    pub jobs_running: usize,
    /// Length of the controller's queue; 0 if this node is not the controller.
    pub queue: usize,
    /// The URL of its metrics for Prometheus, if it exports them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<String>,
    /// Warnings and hints for the operator.
    pub notes: Vec<String>,
}

/// The controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ControllerView {
    /// The node's id.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// Its term.
    pub term: u64,
    /// Why it was elected, as text for the user.
    pub why: String,
    /// Whether it is this node.
    pub me: bool,
}

/// `GET /v1/nodes`: one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: NodeStatus,
    /// Whether it is the controller.
    pub controller: bool,
    /// Whether it is this node.
    pub me: bool,
    /// Whether this node has a connection to it.
    pub linked: bool,
    /// The name of the node that relays this connection, if it is not direct.
    #[serde(default)]
    pub relay: Option<String>,
    /// Its GPUs.
    pub gpus_total: usize,
    /// How many of them are free.
    pub gpus_free: usize,
    /// Why it has no GPUs, or accepts no jobs; and which GPUs tasks share.
    pub gpus_note: Option<String>,
    /// What its tasks can use although it was not given to them, such as `GPUs`.
    #[serde(default)]
    pub not_enforced: Vec<String>,
    /// Number of jobs that run on it.
    #[serde(default)]
    pub jobs_running: usize,
    /// Logical CPUs.
    pub cpus: u32,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Available memory in bytes, as of the node's last report.
    pub memory_free_bytes: u64,
    /// Labels set by its operator.
    pub labels: BTreeMap<String, String>,
    /// Version of its daemon.
    pub version: String,
    /// Multiaddresses at which other nodes can reach it.
    pub addresses: Vec<String>,
    /// Its place in the join order, once known.
    pub seniority: Option<u64>,
    /// Nodes with a higher priority are preferred as controller.
    pub priority: i32,
    /// The user who owns all jobs that are submitted on it, if its membership names one.
    #[serde(default)]
    pub user: Option<String>,
    /// Whether its membership has the role `admin`.
    #[serde(default)]
    pub admin: bool,
    /// Whether the machine stays on; `None` if its version does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub always_on: Option<bool>,
    /// Whether its version has `srun` built in.
    #[serde(default)]
    pub runs_steps: bool,
    /// Whether it takes data whose small files come in packs.
    #[serde(default)]
    pub unpacks_data: bool,
    /// The only users whose jobs may run there; `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_users: Option<Vec<String>>,
}

/// `GET /v1/jobs`: one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobView {
    /// Its id. That of an element of an array ends with its index: `3f9k00000000.7`.
    pub id: String,
    /// The id as a decimal number; for an element, that of its array. Tasks see it as
    /// `SLURM_JOB_ID`, and elements with their index behind it.
    #[serde(default)]
    pub number: u32,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub owner: String,
    /// Its state.
    pub state: JobStatus,
    /// Why it waits or how it ended, as text for the user.
    pub reason: Option<String>,
    /// The same for programs. `None` if only a newer version knows this kind of reason.
    #[serde(default, deserialize_with = "if_known")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub cause: Option<JobReason>,
    /// The nodes that refused it while it waits.
    #[serde(default, deserialize_with = "if_known")]
    #[schema(value_type = Vec<Object>)]
    pub refusals: Vec<NodeRefusal>,
    /// Number of GPUs it needs.
    pub gpus_needed: u32,
    /// How many it can use, if that is more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus_most: Option<u32>,
    /// Its priority. 0 for jobs of other homes, because only their homes know it.
    #[serde(default)]
    pub priority: i8,
    /// The node on which it runs or ran.
    pub node: Option<String>,
    /// That node's name.
    pub node_name: Option<String>,
    /// Its GPUs, as `index (model)`.
    pub gpus: Vec<String>,
    /// UUIDs of its GPUs.
    pub gpu_uuids: Vec<String>,
    /// Memory of each GPU that it may use, in bytes, if it shares them with other jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_share_bytes: Option<u64>,
    /// Number of its latest attempt.
    pub attempt: u64,
    /// The attempts that ran before, the first one first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<AttemptView>,
    /// How it was submitted. Only in the answer about a single job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub command_line: Option<CommandLine>,
    /// The beginning of its command. In lists, only for those who may see its output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// `{"cpus": N, "memory_bytes": N}`: what is kept for it on each of its nodes.
    #[serde(default, skip_serializing_if = "crate::model::cbor::is_default")]
    #[schema(value_type = Object)]
    pub machine: crate::model::machine_need::MachineNeed,
    /// What Slurm's commands show of it.
    #[serde(default, skip_serializing_if = "crate::model::cbor::is_default")]
    #[schema(value_type = Object)]
    pub details: Box<crate::model::command_line::Details>,
    /// When it was submitted.
    pub submitted: Option<String>,
    /// When its task started.
    pub started: Option<String>,
    /// When its task ends at the latest, if it is running with a time limit.
    #[serde(default)]
    pub ends_by: Option<String>,
    /// When it ended.
    pub ended: Option<String>,
    /// Exit code as a shell reports it, once the job has ended.
    pub exit_code: Option<i32>,
    /// Name of its home.
    pub home: String,
    /// Whether it continues without the command that submitted it.
    #[serde(default)]
    pub detached: bool,
    /// When and why its node removed its output and files.
    #[serde(default)]
    pub files_removed: Option<String>,
    /// For an element of an array that has started: names its task. Elements of one task share
    /// the copy of their project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<String>,
    /// Where its results are, if it is detached and its user wants them on this machine.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub results: Option<DeliveryState>,
    /// Set in the answer to a submission if only this node has the files of the job, although
    /// others have its record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub files_only_here: bool,
    /// Set in the answer to a submission if there are too few nodes to copy its record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub record_only_here: bool,
    /// In the answer to a submission: why the job needs a machine that is not always on, for the
    /// user. `None` from earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnings: Option<Vec<String>>,
    /// Its elements, if it is an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<ArrayView>,
    /// Its tasks, if it runs on several nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang: Option<GangView>,
    /// Its notifications, if it has any. Only for those who may see its output.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub notify: Option<Notifications>,
}

/// An attempt after which a job was started again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AttemptView {
    /// Its number.
    pub attempt: u64,
    /// The node on which it ran.
    pub node: String,
    /// That node's name.
    pub node_name: String,
    /// When its task started.
    pub started: Option<String>,
    /// When it ended.
    pub ended: String,
    /// Exit code as a shell reports it.
    pub exit_code: i32,
    /// How it ended, as text for the user.
    pub reason: String,
}

/// `GET /v1/jobs/{job}/why`: why a job is in its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Why {
    /// As text for the user.
    pub why: String,
    /// The job. Its `cause` has the number of jobs ahead in the queue.
    pub job: JobView,
    /// The nodes that could run it, while it waits.
    #[schema(value_type = Option<Object>)]
    pub candidates: Option<Candidates>,
}

/// Reads a value. If only a newer version knows it, returns the default.
fn if_known<'a, D: Deserializer<'a>, T: DeserializeOwned + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(from)?).unwrap_or_default())
}

/// `POST /v1/drain`: whether a node takes new tasks. The answer is its [`NodeView`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// The node: a name or id. `None` for the node that gets the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// `true` if it takes no new tasks from now on, `false` if it takes tasks again.
    pub drained: bool,
    /// Why, for other users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// `GET /v1/addresses`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Addresses {
    /// Multiaddresses at which other nodes can reach this one, including its peer id.
    pub addresses: Vec<String>,
}

/// `GET /v1/changes?since=N`: the answer comes when something has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Changes {
    /// The `since` of the next request.
    pub seq: u64,
}

/// The body of every failed request: `{"error": {...}}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorBody {
    /// What is wrong.
    pub error: ApiError,
}

/// The subcommand that the daemon starts for [`Submit::results`] when the job has ended.
pub(crate) const DELIVER: &str = "deliver";

/// An error for programs and for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// For programs; never changes.
    pub code: String,
    /// For people; may change.
    pub message: String,
    /// What the user can do about it.
    #[serde(default)]
    pub hints: Vec<String>,
}

impl ApiError {
    /// An error without hints.
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into(), hints: Vec::new() }
    }

    /// Adds a hint for the user to the error.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }
}
