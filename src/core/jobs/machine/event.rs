//! What the jobs of this home are told.

use crate::core::jobs::{JobRecord, JobSpec};
use crate::model::change::JobChange;
use crate::model::control::Message;
use crate::model::files::FileHash;
use crate::model::gang::Rendezvous;
use crate::model::grant::Refusal;
use crate::model::id::{JobId, Leadership, NodeId};
use crate::model::notify::Notification;
use crate::model::stream::LastElement;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Instant, WallTime};

/// An event for the jobs of this home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The node accepted the offer and started the task.
    Accepted {
        /// The task.
        task: TaskId,
        /// Since when, in wall-clock time.
        since: WallTime,
    },
    /// This node is the home of a job again, or has become it. This is its latest record.
    Adopt(Box<JobRecord>),
    /// The node knows the task; its stream is open again.
    Attached {
        /// The task.
        task: TaskId,
        /// Since when it runs, in wall-clock time.
        since: WallTime,
    },
    /// The user cancelled the job.
    Cancel {
        /// The job.
        job: JobId,
        /// Skips the grace period.
        now: bool,
    },
    /// The user cancelled one element of an array.
    CancelElement {
        /// The array.
        array: JobId,
        /// The index of the element.
        index: u32,
        /// Skips the grace period.
        now: bool,
    },
    /// The results of this task, or edits for it, were stored for the next start of its job.
    Carried {
        /// The task.
        task: TaskId,
        /// Names their manifest.
        manifest: FileHash,
    },
    /// A node asks whether this one is still the home.
    ConfirmHome {
        /// The task.
        task: TaskId,
        /// When it asked, by its own clock.
        at: Instant,
        /// Where the tasks of the job can meet, as far as the node knows.
        rendezvous: Rendezvous,
    },
    /// This node follows another controller, or none.
    Controller(Option<Leadership>),
    /// The record of a job that was submitted here, or of an ended batch, from another home.
    Copy(Box<JobRecord>),
    /// The home of such a job does not know it any more; why, for the user.
    CopyLost(JobId, String),
    /// The time of [`Jobs::deadline`](super::Jobs::deadline) has come.
    Deadline,
    /// Another node knows a job that one of this home waits for.
    EndKnown {
        /// That node.
        from: NodeId,
        /// The job.
        job: JobId,
        /// Whether it succeeded; `None` if it has not ended.
        succeeded: Option<bool>,
        /// Whether it was cancelled or not needed, so that it has not failed either.
        called_off: bool,
    },
    /// The task has ended.
    Ended {
        /// The task.
        task: TaskId,
        /// How it ended.
        outcome: Outcome,
        /// When, in wall-clock time.
        at: WallTime,
    },
    /// No always-on node has taken a new job over in time: start it from here.
    Keep(JobId),
    /// Of a batch, only one element is left.
    LastElement {
        /// The task.
        task: TaskId,
        /// Which one.
        last: LastElement,
    },
    /// Another node is the home of a job now.
    Moved(JobId),
    /// A user holds a waiting job, or releases it.
    Hold {
        /// The job.
        job: JobId,
        /// Whether it is held from now on.
        held: bool,
    },
    /// The user changes a job. Ignored unless this node is certainly its home.
    #[doc(hidden)]
    Update(JobId, Box<JobChange>),
    /// A node does not answer any more.
    NodeDown(NodeId),
    /// A node was expelled from the mesh: it will never answer again.
    NodeExpelled(NodeId),
    /// A node has proven its membership, so an expulsion of it was undone.
    #[doc(hidden)]
    NodeReadmitted(NodeId),
    /// A node is reachable, for the first time or again.
    NodeUp(NodeId),
    /// The offer was not sent, because its record could not be stored in time.
    NotOffered {
        /// The task.
        task: TaskId,
    },
    /// The answer to this task's node has waited long for the holders of the job's record.
    NotConfirmed(TaskId),
    /// This node has tried to send a notification of a job.
    #[doc(hidden)]
    Notified(JobId, Notification),
    /// The node has the task, but has to do this first, in words for the user.
    Preparing(TaskId, String),
    /// A job from before the daemon's restart, or one that ended while another node was its home.
    Recall(Box<JobRecord>),
    /// A message from a member.
    Received(NodeId, Box<Message>),
    /// The node refused the offer.
    Refused {
        /// The task.
        task: TaskId,
        /// Why.
        refusal: Refusal,
    },
    /// A record of a job is stored.
    Stored {
        /// The job.
        job: JobId,
        /// Whether it was the record of the job's end.
        ended: bool,
    },
    /// The stream to the node broke after something was sent on it.
    StreamLost {
        /// The task.
        task: TaskId,
    },
    /// A user submits a job, whose record these nodes shall store.
    Submit(Box<JobSpec>, Vec<NodeId>),
    /// The node does not know the task.
    UnknownTask {
        /// The task.
        task: TaskId,
    },
    /// No stream to the node could be opened; nothing was sent.
    Unreachable {
        /// The task.
        task: TaskId,
        /// The error, for the user.
        why: String,
    },
}
