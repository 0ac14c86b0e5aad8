//! Jobs over several nodes: gangs. All their tasks start together or not at all.

use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::model::id::{JobId, NodeId};
use crate::model::task::TaskId;

/// Whether a command or a script names a program whose processes connect to those on other nodes.
#[cfg(feature = "daemon")]
pub(crate) fn names_launcher(text: &str) -> bool {
    const LAUNCHERS: [&str; 10] = [
        "MASTER_ADDR",
        "accelerate",
        "deepspeed",
        "horovodrun",
        "mpiexec",
        "mpirun",
        "ray",
        "srun",
        "torch.distributed",
        "torchrun",
    ];
    let mut words = text.split(|sign: char| !sign.is_alphanumeric() && !"._".contains(sign));
    words.any(|word| LAUNCHERS.contains(&word) || word.starts_with("torch.distributed."))
}

/// Most nodes of one job. Where all of its tasks are has to fit into its record.
pub const NODES_MAX: u32 = 64;

/// A job over several nodes, with one task on each.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gang {
    /// The number of nodes, from 2 to [`NODES_MAX`].
    pub nodes: u32,
    /// Whether the other tasks continue if one fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_going: bool,
    /// Whether its user allows that all tasks start again after a node was lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves_lost_nodes: bool,
    /// Set for the tasks after the first one: their job, and their rank. Each is a job that users
    /// do not see, and is never stored without the first.
    #[serde(skip)]
    pub member: Option<(JobId, u32)>,
}

/// What a task of such a job has to know about the others.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Team {
    /// The job that users see.
    pub job: JobId,
    /// The rank of this task, from 0.
    pub rank: u32,
    /// The nodes of all tasks, by rank.
    pub nodes: Vec<TeamNode>,
}

impl Team {
    /// Whether the numbers fit together. Another member may have sent it.
    pub fn is_valid(&self) -> bool {
        self.nodes.len() <= NODES_MAX as usize && (self.rank as usize) < self.nodes.len()
    }
}

/// Where the tasks can meet: on the node with rank 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rendezvous {
    /// The port that this node keeps free for them, if it is known.
    pub port: Option<u16>,
    /// Its addresses that can be used, the best first.
    pub addresses: Vec<IpAddr>,
}

/// The node of one task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TeamNode {
    /// Its id, and its task. Earlier versions do not send them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<(NodeId, TaskId)>,
    /// Its name.
    pub name: String,
    /// Multiaddresses at which it can be dialled.
    pub addresses: Vec<String>,
    /// How many GPUs the task has.
    pub gpus: u32,
}
