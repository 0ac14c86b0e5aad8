//! The messages between homes, executors and the controller: requests, grants and notices.

use serde::{Deserialize, Serialize};

use crate::model::cbor::is_default;
use crate::model::following;
use crate::model::gang::NODES_MAX;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{Incarnation, JobId, Leadership, NodeId, OrderKey, Term};
use crate::model::mandate::Submitter;
use crate::model::replica;
use crate::model::report::{GPUS_MAX, Report, fits};
use crate::model::request::{Best, Need, PRIORITY_MAX, WaitReason};
use crate::model::signed::{Signable, Signed};
use crate::model::task::{AttemptId, TaskId};
use crate::model::terms::{Notice, SHORT, Terms};

/// A home's request for GPUs for one attempt. Idempotent: a new request replaces the old one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ResourceRequest {
    /// The attempt that needs them.
    #[serde(rename = "task")]
    pub attempt: AttemptId,
    /// What it needs.
    pub need: Need,
    /// The job's owner.
    pub owner: String,
    /// Its place in the queue, if it already has one.
    pub key: Option<OrderKey>,
    /// Requests with a higher priority come first; see [`PRIORITY_MAX`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i8,
    /// Seconds after which the task is ended, if it has a time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_secs: Option<u64>,
    /// Refused grants of this attempt, latest last, at most [`REFUSED_MAX`]. They tell the
    /// controller what its directory does not show yet.
    pub refused: Vec<(Grant, Refusal)>,
    /// Nodes, and their starts, that refused the job for good. At most [`EXCLUDED_MAX`].
    #[serde(rename = "barred", default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<(NodeId, Incarnation)>,
    /// If the job runs on several nodes: the ids of its other tasks. Each needs the same on a node
    /// of its own, and all get it together. Fewer than [`NODES_MAX`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<JobId>,
    /// Where the job was submitted, if that was not on its home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitter: Option<Submitter>,
}

impl Notice {
    /// The message with it.
    pub fn about(self, AttemptId { job, attempt }: AttemptId) -> Message {
        Message::Following { job, secret: 0, message: following::Message::Notice(attempt, self) }
    }

    /// The notice in a message, if it is one.
    pub fn find(message: &Message) -> Option<(AttemptId, &Self)> {
        match message {
            Message::Following {
                job, message: following::Message::Notice(attempt, it), ..
            } => Some((AttemptId { job: *job, attempt: *attempt }, it)),
            _ => None,
        }
    }
}

impl ResourceRequest {
    pub(crate) fn terms(&self) -> Terms {
        self.submitter.map(|it| it.terms).unwrap_or_default()
    }

    pub(crate) fn is_short(&self) -> bool {
        self.time_limit_secs.is_some_and(|secs| secs <= SHORT.as_secs())
    }

    /// The number of GPUs on all nodes.
    pub fn gpus(&self) -> u32 {
        self.need.gpus.saturating_mul(1 + self.others.len() as u32)
    }

    /// The attempts of all tasks that it is for, by rank.
    pub fn attempts(&self) -> impl Iterator<Item = AttemptId> {
        let others = self.others.iter().map(|job| AttemptId { job: *job, ..self.attempt });
        std::iter::once(self.attempt).chain(others)
    }

    /// Checks a request from another node, and removes what only its home needs. `None` if it is
    /// over the limits, so that the controller's queue stays bounded.
    pub fn checked(mut self) -> Option<Self> {
        for (grant, refusal) in &mut self.refused {
            if let Refusal::CannotStart { why, .. }
            | Refusal::CannotReach { why, .. }
            | Refusal::Unusable { why, .. } = refusal
            {
                why.clear();
            }
            let named = match refusal {
                Refusal::Taken { gpu }
                | Refusal::Unusable { gpu, .. }
                | Refusal::UnknownGpu { gpu } => Some(&*gpu),
                _ => None,
            };
            let mut gpus = grant.gpus.iter().map(|(gpu, _)| gpu).chain(named);
            if grant.gpus.len() > GPUS_MAX || gpus.any(|gpu| !fits(&gpu.0)) {
                return None;
            }
        }
        let is_small = fits(self.need.model.as_deref().unwrap_or_default())
            && fits(&self.owner)
            && (-PRIORITY_MAX..=PRIORITY_MAX).contains(&self.priority)
            && self.refused.len() <= REFUSED_MAX
            && self.excluded.len() <= EXCLUDED_MAX
            && self.others.len() < NODES_MAX as usize;
        is_small.then_some(self)
    }
}

/// Most nodes that can refuse a job for good before it fails.
pub const EXCLUDED_MAX: usize = 50;

/// Most refusals in one request.
pub const REFUSED_MAX: usize = 16;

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
