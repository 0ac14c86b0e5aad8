//! The replicated record of a detached job: what its holders store, and their messages.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::cbor::is_default;
use super::files::FileHash;
use super::id::{Incarnation, NodeId};

/// The number of one write. The highest wins. No two writes have the same one: a node raises its
/// incarnation with every start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Raised with every write, and above that of any other writer that is met.
    pub number: u64,
    /// The writer.
    pub node: NodeId,
    /// Its start.
    pub incarnation: Incarnation,
}

impl Ballot {
    /// The same writer's next ballot above `other`.
    #[must_use]
    pub fn above(self, other: Self) -> Self {
        Self { number: self.number.max(other.number).saturating_add(1), ..self }
    }
}

/// The nodes that store the record of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Holders {
    /// The nodes.
    pub nodes: Vec<NodeId>,
    /// While they change: those before. A majority of both must agree, as in Raft's joint
    /// consensus.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<NodeId>,
}

impl Holders {
    /// All nodes that store the record.
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        let before = self.before.iter().filter(|node| !self.nodes.contains(node));
        self.nodes.iter().chain(before).copied()
    }

    /// Whether a node stores the record.
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.nodes.contains(&node) || self.before.contains(&node)
    }

    /// Whether nodes with this property can decide. Any two such groups have a node in common.
    pub fn agree(&self, agrees: impl Fn(&NodeId) -> bool) -> bool {
        let majority =
            |nodes: &[NodeId]| nodes.iter().filter(|node| agrees(node)).count() > nodes.len() / 2;
        majority(&self.nodes) && (self.before.is_empty() || majority(&self.before))
    }

    /// Whether so many nodes are expelled that the others can never decide. One of a pair can.
    #[doc(hidden)]
    pub fn are_mostly(&self, expelled: &BTreeSet<NodeId>) -> bool {
        let count = |nodes: &[NodeId]| nodes.iter().filter(|it| expelled.contains(it)).count();
        [&self.nodes, &self.before].into_iter().any(|nodes| count(nodes) > nodes.len() / 2)
    }

    /// The other node of each pair of holders that `me` is in.
    pub(crate) fn partners(&self, me: NodeId) -> impl Iterator<Item = NodeId> {
        let pairs = [&self.nodes, &self.before].into_iter();
        let own = pairs.filter(move |nodes| nodes.len() == 2 && nodes.contains(&me));
        own.flatten().copied().filter(move |node| *node != me)
    }

    /// Whether only the home stores the record.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }
}

/// The record of a job, as its holders store it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replica {
    /// The home of the job.
    pub home: NodeId,
    /// Executors obey the home with the highest epoch. Each new home raises it, and a home that an
    /// executor does not answer.
    pub epoch: u64,
    /// The node that submitted the job. It can become the home again, unless only the present home
    /// is always on.
    pub origin: NodeId,
    /// Known only to those who hold the record. They obey nobody else.
    pub secret: u64,
    /// The nodes that store it.
    pub holders: Holders,
    /// Whether the job has ended.
    pub ended: bool,
    /// Whether it has ended and a notification is left to send, so that it still needs a home.
    #[serde(default, skip_serializing_if = "is_default")]
    #[doc(hidden)]
    pub owes_notification: bool,
    /// The manifest of the job's files. Its holders store them, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<FileHash>,
    /// The manifest of the results that the job's next attempt gets. The same applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carried: Option<FileHash>,
    /// The manifests of the data that the job reads. Only its home stores those.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<FileHash>,
    /// The home's record with what the job runs, encoded. Only homes read it.
    pub record: ByteBuf,
}

impl Replica {
    /// Whether the home does not hold the record, and waits for a holder to replace it.
    pub(crate) fn is_handed_over(&self) -> bool {
        let Holders { nodes, before } = &self.holders;
        !self.ended && before.is_empty() && !nodes.contains(&self.home)
    }
}

/// The home of a task's job, as the executor knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TaskHome {
    /// The home.
    #[serde(rename = "home")]
    pub node: NodeId,
    /// See [`Replica::epoch`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// A secret that the executor shares with those who hold the job's record. 0 if the job cannot
    /// get another home.
    #[serde(default, skip_serializing_if = "is_default")]
    pub secret: u64,
}

/// See [`TaskHome::speaker`].
pub type Speaker = (Option<NodeId>, u64);

impl TaskHome {
    /// Whether another node is or was the home of the same job, or has become it.
    pub fn has_successor(&self, other: &Self) -> bool {
        self.node == other.node || (self.secret != 0 && self.secret == other.secret)
    }

    /// Whether a node that presents `secret` has access to the task. All holders of the job's
    /// record know the secret, so while the task of a known `submitter` runs, only that node and
    /// the present home have.
    #[cfg(feature = "daemon")]
    pub(crate) fn lets_in(&self, node: NodeId, secret: u64, submitter: Option<NodeId>) -> bool {
        self.has_successor(&Self { node, epoch: 0, secret })
            && submitter.is_none_or(|submitter| [submitter, self.node].contains(&node))
    }

    /// Who can speak for the job: those who know its secret or, without one, this node.
    pub fn speaker(&self) -> Speaker {
        ((self.secret == 0).then_some(self.node), self.secret)
    }

    /// Whether to obey a node that says that it is the home. It replaces an earlier home.
    pub fn accept(&mut self, other: &Self) -> bool {
        let accepts = self.has_successor(other) && other.epoch >= self.epoch;
        if accepts && other.epoch > self.epoch {
            *self = *other;
        }
        accepts && self.node == other.node
    }
}

impl From<NodeId> for TaskHome {
    fn from(node: NodeId) -> Self {
        Self { node, epoch: 0, secret: 0 }
    }
}

/// What a writer and a holder say to each other, in the terms of Paxos. With ballot number 0, which
/// no write has, a holder asks a node whether it knows that it is the home of a job:
/// [`Message::Conflict`] means yes, [`Message::Promise`] no, or that the job has ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Writer to holder: store this.
    Accept {
        /// The write.
        ballot: Ballot,
        /// The value.
        replica: Replica,
    },
    /// Holder to writer: it is on disk.
    Accepted {
        /// The write.
        ballot: Ballot,
    },
    /// Holder to writer: another writer was there first.
    Conflict {
        /// The write.
        ballot: Ballot,
        /// The lowest ballot that the holder still accepts.
        promised: Ballot,
    },
    /// Holder to writer: the job has ended long ago, and its record was removed.
    Ended,
    /// Writer to holder: what do you have? Accept nothing below this ballot any more.
    Prepare {
        /// The write that will follow.
        ballot: Ballot,
        /// See [`Replica::secret`].
        secret: u64,
    },
    /// Holder to writer: answers [`Message::Prepare`].
    Promise {
        /// The write that will follow.
        ballot: Ballot,
        /// The latest value that it has stored.
        accepted: Option<(Ballot, Replica)>,
    },
}

impl Message {
    /// Asks a node whether it knows that it is the home of a job.
    pub fn ask_home(from: NodeId, secret: u64) -> Self {
        let ballot = Ballot { number: 0, node: from, incarnation: Incarnation(0) };
        Self::Prepare { ballot, secret }
    }

    /// Whether this is that question, or its answer.
    pub fn is_about_home(&self) -> bool {
        match self {
            Self::Prepare { ballot, .. }
            | Self::Promise { ballot, .. }
            | Self::Conflict { ballot, .. } => ballot.number == 0,
            Self::Accept { .. } | Self::Accepted { .. } | Self::Ended => false,
        }
    }
}
