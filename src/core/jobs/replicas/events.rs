//! What the replicas are told, and what they request.

use crate::core::jobs::register::Register;
use crate::core::jobs::{Effect as JobEffect, Input as JobInput};
use crate::model::following::{self, Wish};
use crate::model::id::{JobId, NodeId};
use crate::model::replica::Message;

/// An event for the replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The time of [`Replicas::deadline`](super::Replicas::deadline) has come.
    Deadline,
    /// The files and the data of a job are on this node.
    FilesHere(JobId),
    /// A message about a job whose submitter is not its home, with the secret of its record.
    Following(NodeId, JobId, u64, following::Message),
    /// These nodes shall store the record of a job.
    Holders(JobId, Vec<NodeId>),
    /// The same at once, because the present holders are not always on.
    Move(JobId, Vec<NodeId>),
    /// The jobs of this home want this done. It depends on the record of this job.
    Job(JobId, JobEffect),
    /// A node is dead or has left.
    NodeDown(NodeId),
    /// A node was expelled from the mesh: it will never answer again.
    NodeExpelled(NodeId),
    /// A node has proven its membership, so an expulsion of it was undone.
    #[doc(hidden)]
    NodeReadmitted(NodeId),
    /// A node is reachable, for the first time or again.
    NodeUp(NodeId),
    /// A register from before the daemon's restart. Must come before anything else.
    Recall(JobId, Box<Register>),
    /// A message about a job from a member.
    Received(NodeId, JobId, Message),
    /// Whether this node is always on.
    StaysOn(bool),
    /// A user wants this change of a job that was submitted here.
    Wish(JobId, Wish),
}

/// An action that the replicas request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Find more holders for a job, besides these, and answer with [`Input::Holders`].
    Choose(JobId, Vec<NodeId>),
    /// Send a message to the submitter of a job, or as its submitter, with its secret.
    Following(NodeId, JobId, u64, following::Message),
    /// Remove a register from the disk.
    Forget(JobId),
    /// The records that this depends on are safe: do it.
    Job(JobEffect),
    /// Send a message about a job to another node.
    Send(NodeId, JobId, Message),
    /// Store a register, and then give this answer, with [`Effect::Send`] or
    /// [`Input::Received`] if it is for this node.
    Store {
        /// The job.
        job: JobId,
        /// Its register.
        register: Box<Register>,
        /// Whom to answer.
        to: NodeId,
        /// The answer.
        answer: Message,
    },
    /// Tell the jobs of this home.
    Tell(JobInput),
}
