//! The GPUs of the mesh, and which jobs use them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{GpuStatus, NodeStatus};
use crate::model::report::GpuProcess;
use crate::model::stream::GpuDetails;

/// `GET /v1/gpus`: one GPU of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GpuView {
    /// Its node's id.
    pub node: String,
    /// Its node's name.
    pub node_name: String,
    /// Its node's state.
    #[serde(default)]
    pub node_state: Option<NodeStatus>,
    /// Its index on the node.
    pub index: u32,
    /// The driver's UUID for it.
    pub uuid: String,
    /// Its model.
    pub model: String,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Whether that is the memory of the machine, which its programs use, too.
    #[serde(default)]
    pub unified_memory: bool,
    /// Free memory in bytes. With `live=true` the current value, if the node answered; otherwise
    /// the last known one.
    #[serde(default)]
    pub memory_free_bytes: Option<u64>,
    /// Utilization in percent, under the same conditions.
    pub utilization: Option<u8>,
    /// Facts from its driver. Only with `live=true`, and only if the node answered.
    #[serde(default)]
    #[schema(value_type = Option<Object>)]
    pub details: Option<GpuDetails>,
    /// Its state.
    pub state: GpuStatus,
    /// Number of its latest lease. Each lease increases it by one.
    #[serde(default)]
    pub lease_seq: u64,
    /// The job that uses it, or one of them if they share it.
    pub job: Option<String>,
    /// That job's name.
    pub job_name: Option<String>,
    /// That job's owner.
    pub owner: Option<String>,
    /// Start of the lease.
    pub since: Option<String>,
    /// When the lease ends at the latest, if its task has a time limit.
    #[serde(default)]
    pub ends_by: Option<String>,
    /// All jobs that use it, if they share it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<ShareView>,
    /// Why it is not free.
    pub why: Option<String>,
    /// Processes that use it but were not started by gpuvine.
    #[serde(default)]
    #[schema(value_type = Vec<Object>)]
    pub processes: Vec<GpuProcess>,
}

/// A job that shares a GPU.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShareView {
    /// Its id.
    pub job: String,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub owner: String,
    /// GPU memory that it may use, in bytes.
    pub memory_bytes: u64,
}
