//! What the jobs of this home request from others.

use std::collections::BTreeSet;

use crate::core::jobs::JobRecord;
use crate::model::control::{Message, ResourceRequest};
use crate::model::grant::Grant;
use crate::model::id::{JobId, NodeId};
use crate::model::signed::Signed;
use crate::model::task::TaskId;
use crate::model::time::Instant;

/// An action that the jobs request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Close the stream of a task that must not start any more. Its node then gives the GPUs back.
    Abandon {
        /// The task.
        task: TaskId,
    },
    /// Tell the node that the outcome is stored.
    Acknowledge {
        /// The task.
        task: TaskId,
    },
    /// Ask other nodes how a job has ended.
    AskEnd {
        /// The job.
        job: JobId,
        /// The nodes to ask; all if there are none.
        nodes: BTreeSet<NodeId>,
    },
    /// Open a stream to a node that has the task, or may have it.
    Attach {
        /// The task.
        task: TaskId,
        /// The node.
        node: NodeId,
    },
    /// Close the stream of a job, if there is one: it belongs to an earlier home.
    CloseStream(JobId),
    /// Find out whether this node is still the home of a job from before its restart.
    Confirm(Box<JobRecord>),
    /// The job has changed: notify its watchers.
    Changed(JobId),
    /// Send a message to the controller.
    Control(Message),
    /// Get the files and the data of a job whose home this node is about to become. The node hears
    /// when they are here.
    FetchFiles(JobId),
    /// Remove the job's record.
    Forget(JobId),
    /// Tell the node that this one is still the home. First, the holders of the record must agree.
    HomeConfirmed {
        /// The task.
        task: TaskId,
        /// When the node asked, by its own clock.
        at: Instant,
    },
    /// Open a stream to the node and present the grant. First, all records stored so far must
    /// survive a crash of the daemon.
    Offer {
        /// The task.
        task: TaskId,
        /// The grant; it names the node.
        grant: Signed<Grant>,
    },
    /// Present this home and its waiting jobs to a new controller.
    Present(Vec<ResourceRequest>),
    /// Tell the node to stop the task.
    Stop {
        /// The task.
        task: TaskId,
        /// Skips the grace period.
        now: bool,
    },
    /// Store this record. [`Input::Stored`] confirms it.
    Store(Box<JobRecord>),
}

impl Effect {
    /// The job that it is about.
    pub fn job(&self) -> Option<JobId> {
        match self {
            Self::AskEnd { job, .. }
            | Self::Changed(job)
            | Self::CloseStream(job)
            | Self::FetchFiles(job)
            | Self::Forget(job) => Some(*job),
            Self::Abandon { task }
            | Self::Acknowledge { task }
            | Self::Attach { task, .. }
            | Self::HomeConfirmed { task, .. }
            | Self::Offer { task, .. }
            | Self::Stop { task, .. } => Some(task.job),
            Self::Confirm(record) | Self::Store(record) => Some(record.spec.id),
            Self::Control(_) | Self::Present(_) => None,
        }
    }
}
