//! The types for why a job waits and how it ended, as users see it.

use serde::{Deserialize, Serialize};

use super::{NodeRef, as_text};
use crate::model::grant::Refusal;
use crate::model::id::JobId;
use crate::model::machine_need::MachineNeed;
use crate::model::report::{LeaseView, Report};
use crate::model::request::{Best, UserLimit};
use crate::model::task::Outcome;
use crate::model::time::WallTime;

/// Why a job waits, or how it ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum JobReason {
    /// Another job has to end first.
    After {
        /// The other job.
        #[serde(with = "as_text")]
        job: JobId,
        /// Its name.
        name: String,
    },
    /// Enough GPUs are free, but other jobs get them first.
    Behind {
        /// Jobs ahead in the queue.
        ahead: u32,
    },
    /// Too few matching GPUs are free.
    Busy {
        /// Matching GPUs in the mesh.
        matching: u32,
        /// How many of them are free.
        free: u32,
        /// Jobs ahead in the queue.
        ahead: u32,
        /// The node that is reserved for the job.
        reserved: Option<NodeRef>,
    },
    /// It runs, but its node does not keep it to what it has asked for.
    NotEnforced {
        /// The node.
        node: NodeRef,
        /// What is not enforced, such as `memory`.
        limits: Vec<String>,
    },
    /// It uses more of a GPU than its share.
    Exceeds {
        /// GPU memory that it uses, in bytes.
        used_bytes: u64,
        /// Its share.
        share_bytes: u64,
    },
    /// It was cancelled before it started.
    CancelledEarly,
    /// It was cancelled, and its task has not ended yet.
    Cancelling,
    /// The disk of the node that its user chose is full.
    DiskFull {
        /// The node.
        node: NodeRef,
        /// What is full, for the user.
        why: String,
    },
    /// Other elements of the same array have to end first.
    AtOnce {
        /// How many may run at the same time.
        limit: u32,
    },
    /// Its user holds it.
    Held,
    /// The node that its user chose is drained.
    Drained {
        /// The node.
        node: NodeRef,
        /// Why, or an empty text.
        why: String,
    },
    /// No node could ever run it.
    Infeasible {
        /// The closest match.
        best: Best,
    },
    /// The membership of its home does not allow it to submit jobs.
    MayNotSubmit,
    /// No controller has answered yet.
    NoController,
    /// The node that its user chose does not answer.
    NodeDown {
        /// The node.
        node: NodeRef,
    },
    /// Its working directory is missing on all nodes that could run it.
    NoDirectory {
        /// The nodes.
        nodes: Vec<NodeRef>,
    },
    /// Its user chose a later time.
    NotBefore {
        /// The time.
        #[serde(with = "as_text")]
        at: WallTime,
    },
    /// Its home was restarted before it was started.
    NotStarted,
    /// The controller's queue is full.
    QueueFull,
    /// A node refused it, and every other node would refuse it too.
    Refused {
        /// Why, for the user.
        why: String,
    },
    /// It is about to start on this node.
    Starting {
        /// The node.
        node: NodeRef,
        /// What the node has to do first, for the user.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        first: Option<String>,
    },
    /// Its task was ended because it reached its time limit.
    TimeLimit {
        /// The time limit.
        secs: u64,
        /// The same, for the user.
        why: String,
    },
    /// Its record is being stored on other nodes.
    NotStored,
    /// Most of the nodes that store its record do not answer, so it cannot change.
    NoMajority {
        /// Those that do not answer.
        nodes: Vec<NodeRef>,
    },
    /// It was given up after too many attempts that could not be started.
    TooManyAttempts {
        /// The number of attempts.
        attempts: u64,
        /// Why the last one failed, for the user; `None` if it did not reach a node.
        why: Option<String>,
    },
    /// Its node cannot be reached. Its task may still be running there.
    Unreachable {
        /// The node.
        node: NodeRef,
        /// Whether the node has left the mesh.
        has_left: bool,
        /// Seconds until the job starts again, if it will.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restarts_in_secs: Option<u64>,
        /// Whether the job is cancelled. It ends when the node answers, or after a minute.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        cancelled: bool,
    },
    /// Its user would have more GPUs than allowed at once.
    UserLimit(UserLimit),
    /// Its task has ended.
    #[serde(untagged)]
    Ended(Outcome),
}

impl JobReason {
    /// Whether its node has ended a job, or a GPU has failed: the output does not tell.
    pub const fn is_from_node(&self) -> bool {
        // If the command has not begun, its output says why.
        let has_failed = matches!(self, Self::Ended(Outcome::Failed { unprepared: None, .. }));
        has_failed || matches!(self, Self::TimeLimit { .. })
    }

    /// Whether the controller has said this of a job in its queue.
    pub(super) const fn is_of_queue(&self) -> bool {
        matches!(self, Self::Behind { .. } | Self::Busy { .. } | Self::UserLimit(_))
    }

    /// Set if a task uses more of a GPU than its share.
    pub(super) fn excess(lease: &LeaseView) -> Option<Self> {
        let (used_bytes, share_bytes) = (lease.excess_bytes?, lease.share_bytes?);
        Some(Self::Exceeds { used_bytes, share_bytes })
    }
}

/// A node that refused a job, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRefusal {
    /// The node.
    pub node: NodeRef,
    /// Why.
    #[serde(flatten)]
    pub refusal: Refusal,
}

impl JobReason {
    /// Set if a node does not limit a job to what it has asked for.
    pub(super) fn not_enforced(asked: MachineNeed, report: &Report) -> Option<Self> {
        let asked = [("CPUs", asked.cpus > 0), ("memory", asked.memory_bytes > 0)].into_iter();
        let missing = asked.filter(|(name, is_asked)| *is_asked && report.enforced.lacks(name));
        let limits: Vec<String> = missing.map(|(name, _)| name.to_owned()).collect();
        (!limits.is_empty()).then(|| Self::NotEnforced { node: NodeRef::of(report), limits })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::report::testing::node;

    /// Programs read these: see `docs/reference/api.md`.
    #[test]
    fn reasons_have_a_kind_and_data() {
        let alpha = NodeRef { id: node(1), name: "alpha".into() };
        let alpha_json = json!({"id": node(1).to_string(), "name": "alpha"});
        let busy =
            JobReason::Busy { matching: 4, free: 1, ahead: 2, reserved: Some(alpha.clone()) };
        let ended = JobReason::Ended(Outcome::Exited { code: 3 });
        for (reason, expected) in [
            (
                busy,
                json!({"kind": "busy", "matching": 4, "free": 1, "ahead": 2,
                "reserved": alpha_json}),
            ),
            (ended, json!({"kind": "exited", "code": 3})),
        ] {
            assert_eq!(serde_json::to_value(&reason).unwrap(), expected);
            assert_eq!(serde_json::from_value::<JobReason>(expected).unwrap(), reason);
        }
        let refusal = NodeRefusal { node: alpha, refusal: Refusal::NoDirectory };
        let expected = json!({"node": alpha_json, "kind": "no_directory"});
        assert_eq!(serde_json::to_value(refusal).unwrap(), expected);
    }
}
