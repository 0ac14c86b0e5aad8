//! Elects the controller: rules, messages and effects of the election.
//!
//! Every node knows which nodes are alive, so there is no vote. If there is no living controller,
//! the highest-ranked node claims the next term. Always-on nodes rank first, then operator
//! priority, join order and id count. Each rank waits a little longer before it claims. All nodes
//! follow the highest (term, id) they have heard of. If the mesh splits, each half has a
//! controller; after it heals, the higher claim wins. Two controllers at once are safe, because
//! each executor's ledger prevents double leases.
//!
//! The next nodes in rank are standbys. They keep a link to the controller and ping it several
//! times a second, so that a failover does not wait for SWIM. A controller is replaced if most
//! standbys cannot reach it, if SWIM declares it dead, or if it leaves. One bad link among several
//! standbys is not enough, and a new node with a higher rank does not replace it, unless only the
//! new node is always on. A node that has just started listens before it claims.
//!
//! Invariants: the followed term only grows, except on a guest whose controller is expelled; a term
//! is on disk before it is claimed; a guest claims no term.

mod machine;
mod terms;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::machine::{Effect, Election, Input, LISTEN};
use crate::model::id::{Leadership, NodeId, Term};
use crate::model::signed::{Signable, Signed};

/// Announces that the signer is the controller for a new term.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The new term.
    pub term: Term,
    /// The reason, shown by `gpuvine status`.
    pub why: Why,
}

impl Signable for Claim {
    const CONTEXT: &'static [u8] = b"gpuvine/claim/1\0";
}

/// Why a node claimed to be controller.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Why {
    /// There was no other node.
    Alone,
    /// It had the highest rank, and there was no controller.
    NoController,
    /// SWIM declared the previous controller dead.
    Dead {
        /// The previous controller.
        before: NodeId,
    },
    /// It was controller before its restart, and other nodes still follow it.
    Restarted,
    /// Most standbys could not reach the previous controller.
    Unreachable {
        /// The previous controller.
        before: NodeId,
        /// How many standbys could not reach it.
        standbys: u32,
    },
    /// The previous controller left.
    Left {
        /// The previous controller.
        before: NodeId,
    },
}

/// Election messages between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// A claim, sent by the controller or forwarded to a node that did not know it.
    Claim(Signed<Claim>),
    /// Standby to controller: checks that it is reachable.
    Ping {
        /// Repeated in the answer.
        seq: u64,
        /// The controller and term that the sender follows.
        follows: Option<Leadership>,
    },
    /// The answer to a ping.
    Pong {
        /// The number of the ping.
        seq: u64,
        /// The controller and term that the sender follows.
        follows: Option<Leadership>,
    },
    /// Standby to standby: the sender cannot reach the controller.
    Suspect {
        /// The controller and its term.
        #[serde(rename = "reign")]
        leadership: Leadership,
    },
}
