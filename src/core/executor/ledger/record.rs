//! What a restarted daemon finds of a lease.

use serde::{Deserialize, Serialize};

use crate::model::cbor::is_default;
use crate::model::id::{GpuUuid, JobId, LeaseSeq, NodeId};
use crate::model::machine_need::MachineNeed;
use crate::model::mandate::Submitter;
use crate::model::replica::TaskHome;
use crate::model::task::TaskId;
use crate::model::time::WallTime;

/// A lease as stored next to its task, so that a restarted daemon finds it.
#[serde_with::apply(Option => #[serde(default, skip_serializing_if = "Option::is_none")])]
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The task that holds it.
    pub task: TaskId,
    /// The GPUs, each with the number of this lease.
    pub gpus: Vec<(GpuUuid, LeaseSeq)>,
    /// The job's home.
    #[serde(flatten)]
    pub home: TaskHome,
    /// The job's owner.
    pub owner: String,
    /// Where the job was submitted, if that is proven. Earlier versions did not store it.
    pub submitter: Option<Submitter>,
    /// The job's name.
    pub name: String,
    /// When it was made, in wall-clock time.
    pub since: WallTime,
    /// Seconds after which it ends at the latest, if its task has a time limit.
    pub max_secs: Option<u64>,
    /// The array, if the task runs a batch of its elements.
    pub array: Option<JobId>,
    /// The port that the node keeps free, if this is the first task of a job over several nodes.
    pub port: Option<u16>,
    /// The tasks of a job over several nodes by rank, with their nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub team: Vec<(NodeId, TaskId)>,
    /// The CPUs and the memory that are kept for the task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub machine: MachineNeed,
    /// Memory that the task may use of each GPU, in bytes, if others share them.
    pub share_bytes: Option<u64>,
}

#[cfg(feature = "daemon")]
impl LeaseRecord {
    /// Set if the job has `--share` without a size.
    pub(crate) fn run(&self) -> Option<crate::model::sharing::Run> {
        self.submitter?.terms.run
    }
}
