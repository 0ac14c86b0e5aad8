//! The messages between homes, executors and the controller: requests, grants and notices.

use serde::{Deserialize, Serialize};

use crate::model::following;
use crate::model::grant::Grant;
use crate::model::id::{JobId, Leadership, NodeId, OrderKey, Term};
use crate::model::replica;
use crate::model::report::Report;
use crate::model::request::{Best, WaitReason};
pub use crate::model::resource_request::{EXCLUDED_MAX, REFUSED_MAX, ResourceRequest};
use crate::model::signed::{Signable, Signed};
use crate::model::task::{AttemptId, TaskId};

/// Most requests in one [`Message::Present`]. A home sends further ones separately.
pub const PRESENT_REQUESTS_MAX: usize = 256;

/// Most tasks in one [`Message::Unacknowledged`]. The rest follows when these are acknowledged.
pub const UNACKNOWLEDGED_MAX: usize = 256;

/// Most nodes in the `via` of a message.
pub const VIA_MAX: usize = 4;

/// The messages between a home, the controller and an executor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Home to executor: these tasks no longer concern it. Their outcomes need not be kept, and
    /// they get no more input. Answers [`Message::Unacknowledged`].
    Acknowledged {
        /// The tasks.
        tasks: Vec<TaskId>,
        /// The rest of the way back to the executor, if an earlier home has passed its question on.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        via: Vec<NodeId>,
    },
    /// Home to any node: how has this job ended? Another job waits for it.
    AskEnd {
        /// The job.
        job: JobId,
    },
    /// Home to controller: requests GPUs.
    #[serde(rename = "Ask")]
    Request(ResourceRequest),
    /// Executor to controller: a report with changed leases. It is faster than gossip.
    Changed(Signed<Report>),
    /// Between the submitter of a job and the holders of its record.
    Following {
        /// The job.
        job: JobId,
        /// See [`Replica::secret`](replica::Replica::secret).
        secret: u64,
        /// The message.
        message: following::Message,
    },
    /// Controller to home: this home may not submit jobs.
    Forbidden {
        /// The attempt.
        #[serde(rename = "task")]
        attempt: AttemptId,
    },
    /// Controller to home: the queue is full. Ask again later.
    Full {
        /// The attempt.
        #[serde(rename = "task")]
        attempt: AttemptId,
    },
    /// Controller to home: grants GPUs.
    Granted(Signed<Grant>),
    /// Controller to home: grants GPUs on several nodes to a job that needs all of them, by rank.
    GrantedAll(Vec<Signed<Grant>>),
    /// Controller to home: no node of the mesh can ever satisfy this request.
    Infeasible {
        /// The attempt.
        #[serde(rename = "task")]
        attempt: AttemptId,
        /// The closest match in the mesh.
        best: Best,
    },
    /// Answers [`Message::AskEnd`], if the node knows the job.
    JobEnd {
        /// The job.
        job: JobId,
        /// Whether it succeeded; `None` if it has not ended, as far as the node knows.
        succeeded: Option<bool>,
        /// Whether it was cancelled or not needed. Earlier versions count that as a failure.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        called_off: bool,
    },
    /// Sent by a node that was taken for the controller but is not.
    NotController {
        /// The controller and term that the sender follows, if any.
        follows: Option<Leadership>,
    },
    /// Any node to a new controller: its report, and the requests that wait at this home.
    Present {
        /// The controller's term.
        term: Term,
        /// The sender's latest report.
        report: Signed<Report>,
        /// The waiting requests, at most [`PRESENT_REQUESTS_MAX`].
        #[serde(rename = "asks")]
        requests: Vec<ResourceRequest>,
    },
    /// Controller to home: every node that could run the job has refused it for good.
    #[serde(rename = "Barred")]
    NoNodeLeft {
        /// The attempt.
        #[serde(rename = "task")]
        attempt: AttemptId,
    },
    /// Controller to home: the request waits in the queue.
    Queued {
        /// The attempt.
        #[serde(rename = "task")]
        attempt: AttemptId,
        /// Its place in the queue. The home keeps it and shows it to every later controller.
        key: OrderKey,
        /// Why it waits.
        reason: WaitReason,
    },
    /// Between the holders of a detached job: its replicated record.
    Replica {
        /// The job.
        job: JobId,
        /// The message.
        message: replica::Message,
    },
    /// Executor to home: these tasks have ended, but their outcomes were not acknowledged, or they
    /// may read more input.
    Unacknowledged {
        /// The tasks, at most [`UNACKNOWLEDGED_MAX`].
        tasks: Vec<TaskId>,
        /// The executor and the earlier homes that have passed this on, without the sender.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        via: Vec<NodeId>,
    },
    /// Home to controller: the request, or the grant for it, is no longer needed.
    Withdraw {
        /// The attempt.
        #[serde(rename = "task")]
        attempt: AttemptId,
    },
}

/// A control message that another node forwards, because there is no direct link. It is signed by
/// the original sender, so the forwarding node can drop it but not change it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: Message,
}

impl Signable for Relayed {
    const CONTEXT: &'static [u8] = b"gpuvine/relayed/1\0";
}
