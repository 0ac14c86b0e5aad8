//! What a node is told, and what it requests from its caller.

use crate::core::executor::ledger;
use crate::core::jobs;
use crate::core::jobs::register::Register;
use crate::core::mesh::message::{Gossip, Message};
use crate::core::policy::Rights;
use crate::model::data::DataId;
use crate::model::id::{Incarnation, JobId, Leadership, NodeId, Term};
use crate::model::replica;
use crate::model::report::Gpu;
use crate::model::task::TaskId;
use crate::model::user_rule::UserRules;

/// Inputs of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Addresses at which this node can be dialled.
    Addresses(Vec<String>),
    /// The data that this node has for the next jobs, the latest first.
    Data(Vec<DataId>),
    /// The deadline has passed.
    Deadline,
    /// A dial failed.
    DialFailed(NodeId),
    /// A peer was discovered on the local network at this address.
    Discovered(NodeId, String),
    /// Why the disk is too full for new tasks; `None` if there is room.
    DiskFull(Option<String>),
    /// The operator drains the node, with a reason that may be empty; `None` ends that.
    Drain(Option<String>),
    /// The files and the data of a job are on this node. Answers [`jobs::Effect::FetchFiles`].
    FilesHere(JobId),
    /// A gossip message arrived.
    Gossiped(Gossip),
    /// The GPUs of this node, or why there are none.
    Inventory(Vec<Gpu>, Option<String>),
    /// Input for the jobs of this home.
    Job(jobs::Input),
    /// The operator wants the node to leave the mesh.
    Leave,
    /// Input for the leases of this node.
    Ledger(ledger::Input),
    /// A link was opened.
    Linked(NodeId),
    /// A link to the first node was opened, through the second.
    LinkedThrough(NodeId, NodeId),
    /// Available memory, in bytes.
    MemoryFree(u64),
    /// This node's credential, for nodes without a link to it.
    Proof(Vec<u8>),
    /// A message arrived over a link.
    Received(NodeId, Message),
    /// A node has proven its rights and the user that its membership names. Sent before its link
    /// is opened and before its report arrives.
    Recognized(NodeId, Rights, Option<String>),
    /// The register of a job from before the daemon's restart. Must come before the jobs.
    Register(JobId, Box<Register>),
    /// The register of a job is on disk: answer this to the node that wrote it.
    RegisterStored(NodeId, JobId, replica::Message),
    /// A link to this node is needed for a while.
    RequestLink(NodeId),
    /// A term is on disk.
    TermStored(Term),
    /// Tasks that ended on this node, and the home that has not acknowledged them.
    Unacknowledged(NodeId, Vec<TaskId>),
    /// A link was closed.
    Unlinked(NodeId),
    /// All that admins have set for users. It replaces what was set before.
    UserRules(UserRules),
}

/// What the caller of a node has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The home has acknowledged these tasks: their outcomes need not be kept for it.
    Acknowledged(NodeId, Vec<TaskId>),
    /// Dial a node.
    Dial(NodeId, Vec<String>),
    /// Dial an address that the user gave.
    DialAddress(String),
    /// Dial the first node through one of the others.
    DialThrough(NodeId, Vec<NodeId>),
    /// This node follows another controller or term.
    Followed(Leadership),
    /// Remove the register of a job.
    ForgetRegister(JobId),
    /// Gossip this to all nodes.
    Gossip(Gossip),
    /// Close a link.
    Disconnect(NodeId),
    /// For a job of this home. Never `Control` or `Present`: the node turns those into messages.
    Job(jobs::Effect),
    /// For a lease of this node. Never `Changed`: the node turns that into a report.
    Ledger(ledger::Effect),
    /// This node's view of the mesh has changed.
    MeshChanged,
    /// Send this over a link.
    Send(NodeId, Message),
    /// Store the incarnation: other nodes knew a higher one.
    StoreIncarnation(Incarnation),
    /// Store the register of a job, then send [`Input::RegisterStored`] with the rest.
    StoreRegister(JobId, Box<Register>, NodeId, replica::Message),
    /// Store the join order. This node is now admitted.
    StoreSeniority(u64),
    /// Store this term, then send [`Input::TermStored`].
    StoreTerm(Term),
}

/// An effect that was added after the release of [`Effect`], which cannot get a variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LaterEffect {
    /// End a task so that its job starts again.
    GiveWay {
        /// The task.
        task: TaskId,
        /// The reason, for its user.
        why: String,
    },
}
