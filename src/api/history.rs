//! The past of the GPUs: their load, who had them, and the sums of that.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::mesh::SilentNode;

/// The parameters of `GET /v1/mesh/history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct HistoryQuery {
    /// Only the node with this name or id.
    pub node: Option<String>,
    /// Only the GPUs that the job with this id had, while it had them.
    pub job: Option<String>,
    /// The start; by default an hour ago, or the start of `job`.
    pub since: Option<String>,
    /// The end; now by default.
    pub until: Option<String>,
    /// Most points of each curve, up to 2,000; 360 by default. With 0 there are only tenures.
    pub points: Option<usize>,
}

/// `GET /v1/mesh/history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// The nodes that have answered, in join order.
    pub nodes: Vec<NodeHistory>,
    /// The others.
    pub silent: Vec<SilentNode>,
}

/// The history of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeHistory {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The load of each GPU.
    pub curves: Vec<Curves>,
    /// Who had the GPUs, the earliest first.
    pub tenures: Vec<Tenure>,
    /// How many of the shortest tenures are left out, because there are too many.
    pub tenures_omitted: usize,
    /// For a job: its use of the node's CPUs and RAM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineCurves>,
    /// For a job or a node: the processes of its running tasks, the busiest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub processes: Vec<TaskProcess>,
}

/// What the processes of a job on one node use together. All lists have the same length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MachineCurves {
    /// The time of each point, in seconds since 1970.
    pub at: Vec<u64>,
    /// Processor time in percent of one CPU.
    pub cpu_percent: Vec<u32>,
    /// Bytes of resident memory.
    pub memory_bytes: Vec<u64>,
}

/// A process of a running task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskProcess {
    /// The id of its job.
    pub job: String,
    /// The job's owner.
    pub owner: String,
    /// Its process id on the node.
    pub pid: u32,
    /// The name of its program. The arguments may be secret.
    pub program: String,
    /// Processor time in percent of one CPU, during the last seconds.
    pub cpu_percent: u32,
    /// Bytes of resident memory.
    pub memory_bytes: u64,
    /// Bytes of GPU memory, if the driver tells that.
    pub gpu_memory_bytes: Option<u64>,
}

/// The load of one GPU. All lists have the same length; `null` is a value that is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Curves {
    /// The GPU's UUID.
    pub uuid: String,
    /// Its index on the node.
    pub index: u32,
    /// Bytes of its memory.
    pub memory_bytes: u64,
    /// The time of each point, in seconds since 1970.
    pub at: Vec<u64>,
    /// Utilization in percent.
    pub utilization: Vec<Option<u8>>,
    /// Bytes of memory that were used.
    pub memory_used_bytes: Vec<Option<u64>>,
    /// Power in watts.
    pub power_watts: Vec<Option<u32>>,
    /// Temperature in degrees Celsius.
    pub temperature: Vec<Option<u32>>,
}

/// The time in which one task had GPUs of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Tenure {
    /// The id of its job.
    pub job: String,
    /// The job's name.
    pub name: String,
    /// The job's owner.
    pub owner: String,
    /// The indexes of the GPUs.
    pub gpus: Vec<u32>,
    /// Their UUIDs. The MIG slices of a card have the same index.
    #[serde(default)]
    pub gpu_uuids: Vec<String>,
    /// When it got them.
    pub since: String,
    /// When it gave them back; `None` while it has them.
    pub until: Option<String>,
}

/// What the rows of a usage report stand for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageBy {
    /// A day.
    Day,
    /// A job.
    Job,
    /// A model of GPUs.
    Model,
    /// A node.
    Node,
    /// The owner of jobs.
    #[default]
    User,
}

/// The parameters of `GET /v1/mesh/usage`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct UsageQuery {
    /// What the rows stand for.
    #[serde(default)]
    pub by: UsageBy,
    /// The start; by default 30 days ago, or the start of `job`.
    pub since: Option<String>,
    /// The end; now by default.
    pub until: Option<String>,
    /// Only the jobs of this user.
    pub owner: Option<String>,
    /// Only the job with this id.
    pub job: Option<String>,
    /// Only the node with this name or id.
    pub node: Option<String>,
    /// How far the caller's days are ahead of UTC, in seconds.
    #[serde(default)]
    pub utc_offset_secs: i32,
}

/// `GET /v1/mesh/usage`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// The start of the period.
    pub since: String,
    /// Its end.
    pub until: String,
    /// The most GPU time first; days in their order.
    pub rows: Vec<UsageRow>,
    /// The nodes whose share is missing or incomplete.
    pub silent: Vec<SilentNode>,
    /// What admins have reserved in the period.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<ReservationView>,
}

/// The use of GPUs by one user, job, node, model or day. All figures are sums or maxima, so the
/// rows of several nodes can be added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UsageRow {
    /// The user, the job's id, the node's name, the model, or the day as `2026-12-01`.
    pub key: String,
    /// For a job: its name.
    pub name: Option<String>,
    /// For a job: its owner.
    pub owner: Option<String>,
    /// Seconds for each GPU. A share of a GPU counts by its memory.
    pub gpu_secs: f64,
    /// The part of `gpu_secs` in which the utilization was measured.
    pub measured_secs: f64,
    /// The part of `measured_secs` in which a GPU did nothing.
    pub idle_secs: f64,
    /// `measured_secs`, weighted by the utilization.
    pub busy_secs: f64,
    /// The most memory that was used of one GPU, in bytes.
    pub memory_peak_bytes: Option<u64>,
    /// The memory of that GPU.
    pub memory_bytes: Option<u64>,
    /// Tasks that got their GPUs in the period.
    pub starts: u64,
    /// Tasks that have given way in the period.
    #[serde(default)]
    pub interruptions: u64,
    /// Those of them whose waiting time is known.
    pub waits: u64,
    /// The sum of their waiting times, in seconds.
    pub wait_secs: f64,
    /// The longest of them.
    pub wait_max_secs: f64,
}

impl UsageRow {
    /// The share of the measured time in which the GPUs did nothing, from 0 to 1.
    pub fn idle_share(&self) -> Option<f64> {
        (self.measured_secs > 0.0).then(|| self.idle_secs / self.measured_secs)
    }

    /// The mean utilization, from 0 to 1.
    pub fn utilization(&self) -> Option<f64> {
        (self.measured_secs > 0.0).then(|| self.busy_secs / self.measured_secs)
    }

    /// The mean waiting time in seconds.
    pub fn mean_wait_secs(&self) -> Option<f64> {
        (self.waits > 0).then(|| self.wait_secs / self.waits as f64)
    }

    /// Adds the figures of another row.
    pub fn add(&mut self, other: &Self) {
        self.gpu_secs += other.gpu_secs;
        self.measured_secs += other.measured_secs;
        self.idle_secs += other.idle_secs;
        self.busy_secs += other.busy_secs;
        if other.memory_peak_bytes > self.memory_peak_bytes {
            self.memory_peak_bytes = other.memory_peak_bytes;
            self.memory_bytes = other.memory_bytes;
        }
        self.starts = self.starts.saturating_add(other.starts);
        self.interruptions = self.interruptions.saturating_add(other.interruptions);
        self.waits = self.waits.saturating_add(other.waits);
        self.wait_secs += other.wait_secs;
        self.wait_max_secs = self.wait_max_secs.max(other.wait_max_secs);
    }
}

/// GPUs that an admin has reserved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReservationView {
    /// Its id.
    pub id: String,
    /// The user, or `@` and the name of the group.
    pub user: String,
    /// The number of GPUs.
    pub gpus: usize,
    /// The names of their nodes.
    pub nodes: String,
    /// Its start.
    pub from: String,
    /// Its end.
    pub until: String,
}
