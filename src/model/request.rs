//! What a job needs, and why it waits or fails.

use serde::{Deserialize, Serialize};

use crate::model::cbor::is_default;
use crate::model::data::DataId;
use crate::model::filter::Filter;
use crate::model::id::{GpuUuid, NodeId};
use crate::model::machine_need::MachineNeed;

/// The GPUs that one task needs, all on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "WrittenNeed", try_from = "WrittenNeed")]
pub struct Need {
    /// Number of GPUs; 0 if the task needs none.
    pub gpus: u32,
    /// How many it can use, if that is more. It never waits for them. Earlier versions ignore this.
    pub gpus_most: Option<u32>,
    /// Part of the model name, such as `rtx_4090`. Ignores case; `-` and `_` match spaces.
    pub model: Option<String>,
    /// Minimum memory of each GPU, in bytes.
    pub memory_bytes: Option<u64>,
    /// The only node that may run the task.
    pub node: Option<NodeId>,
    /// What the task reads. Of the nodes that can run it now, one that has this comes first.
    pub data: Vec<DataId>,
    /// What else must be true of each GPU and of their node.
    pub filter: Option<Filter>,
    /// Whether the task gets a node without other tasks, with all its GPUs. `gpus` are then the
    /// fewest that match.
    pub exclusive: bool,
    /// CPUs and memory of its node.
    pub machine: MachineNeed,
    /// Whether the task may share each of its GPUs. It then gets only `memory_bytes` of them.
    pub shared: bool,
}

impl Need {
    /// Whether earlier versions cannot read it.
    pub fn is_unknown_to_earlier_versions(&self) -> bool {
        self.filter.is_some() || self.exclusive || self.shared || self.machine.is_some()
    }

    /// Whether the task needs GPUs that no other task uses.
    pub fn takes_whole_gpus(&self) -> bool {
        self.gpus > 0 && !self.shared
    }

    /// Memory that the task gets of a GPU, if it shares it. It gets all of a MIG slice, which
    /// limits the memory already.
    pub fn share_of(&self, gpu: &GpuUuid) -> Option<u64> {
        self.memory_bytes.filter(|_| self.shared && !gpu.is_slice())
    }
}

/// A need between nodes and on disk.
///
/// Earlier versions ignore fields that they do not know, so they would start a job with a filter
/// anywhere. They cannot read a need without `gpus`, and leave the job to other nodes.
#[derive(Serialize, Deserialize)]
struct WrittenNeed {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gpus: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gpus_most: Option<u32>,
    model: Option<String>,
    memory_bytes: Option<u64>,
    node: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    data: Vec<DataId>,
    /// `gpus`, if earlier versions must not read the need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gpus_if: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    filter: Option<Filter>,
    #[serde(default, skip_serializing_if = "is_default")]
    exclusive: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    machine: MachineNeed,
    #[serde(default, skip_serializing_if = "is_default")]
    shared: bool,
}

impl From<Need> for WrittenNeed {
    fn from(need: Need) -> Self {
        let is_new = need.is_unknown_to_earlier_versions();
        let (gpus, gpus_if) =
            if is_new { (None, Some(need.gpus)) } else { (Some(need.gpus), None) };
        let Need { gpus_most, model, memory_bytes, node, data, filter, .. } = need;
        let Need { exclusive, machine, shared, .. } = need;
        Self {
            gpus,
            gpus_most,
            model,
            memory_bytes,
            node,
            data,
            gpus_if,
            filter,
            exclusive,
            machine,
            shared,
        }
    }
}

impl TryFrom<WrittenNeed> for Need {
    type Error = &'static str;

    fn try_from(written: WrittenNeed) -> Result<Self, &'static str> {
        let gpus = written.gpus.or(written.gpus_if);
        let gpus = gpus.ok_or("only a newer version knows what this job needs")?;
        let WrittenNeed { gpus_most, model, memory_bytes, node, data, filter, .. } = written;
        let WrittenNeed { exclusive, machine, shared, .. } = written;
        Ok(Self {
            gpus,
            gpus_most,
            model,
            memory_bytes,
            node,
            data,
            filter,
            exclusive,
            machine,
            shared,
        })
    }
}

/// The highest priority of a job. The lowest is as far below the default, 0.
pub const PRIORITY_MAX: i8 = 20;

/// The closest match to a need that no node can satisfy, for the error message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Best {
    /// Name of the node that comes closest, if any node has GPUs.
    pub node: Option<String>,
    /// Matching GPUs on that node, free or not.
    pub gpus: u32,
    /// Most GPUs of any model on one node.
    pub gpus_any: u32,
    /// Largest memory of a GPU in the mesh, in bytes.
    pub memory_bytes_max: u64,
    /// All models in the mesh, at most 16.
    pub models: Vec<String>,
    /// Most GPUs that the user may have at once, if the need is larger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_limit: Option<u32>,
    /// How many nodes have what each task of the job needs, if it runs on more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<u32>,
    /// Whether nodes have what the job needs, but their owners do not allow its user.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_not_allowed: bool,
}

/// How many GPUs a user has, and may have at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserLimit {
    /// GPUs that the user has now.
    pub used: u32,
    /// Most GPUs that the user may have.
    pub limit: u32,
}

/// Why a request waits.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum WaitReason {
    /// There is no controller, or it has not answered yet.
    NoController,
    /// All matching GPUs are in use. For a job over several nodes, nodes are counted instead.
    Busy {
        /// Matching GPUs in the mesh.
        matching: u32,
        /// Matching GPUs that are free. They are too few on each node.
        free: u32,
        /// Requests ahead of this one.
        ahead: u32,
        /// The node reserved for this request. No other task starts on the GPUs that it waits for.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reserved: Option<NodeId>,
    },
    /// Matching GPUs are free, but another request comes first.
    Behind {
        /// Requests ahead of this one.
        ahead: u32,
        /// Set if it waits only because its user would have too many GPUs. Not a reason of its own,
        /// because earlier versions could not read it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user_limit: Option<UserLimit>,
    },
    /// The controller's queue is full. The home asks again from time to time.
    Full,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::cbor::{decode, encode};

    /// It would run the job on nodes that its user has excluded.
    #[test]
    fn an_earlier_version_cannot_read_what_it_would_ignore() {
        #[derive(Debug, Deserialize)]
        struct Earlier {
            gpus: u32,
        }
        let plain = Need { gpus: 2, ..Need::default() };
        assert_eq!(decode::<Earlier>(&encode(&plain)).unwrap().gpus, 2);
        let filter = Some("node != beta".parse().unwrap());
        let machine = MachineNeed { cpus: 8, memory_bytes: 32 << 30 };
        let shared = Need { shared: true, memory_bytes: Some(12 << 30), ..plain.clone() };
        for need in [
            Need { filter, ..plain.clone() },
            Need { exclusive: true, ..plain.clone() },
            Need { machine, ..plain },
            shared,
        ] {
            let told = decode::<Earlier>(&encode(&need)).unwrap_err().to_string();
            assert!(told.contains("missing field `gpus`"), "{told}");
            assert_eq!(decode::<Need>(&encode(&need)).unwrap(), need);
        }
    }
}
