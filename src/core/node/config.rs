//! What the state machines of a node need to know from its configuration.

use crate::core::mesh::reporting::Facts;
use crate::core::policy::Rights;
use crate::model::id::{Incarnation, NodeId, Term};
use crate::model::report::Report;
use crate::model::signed::{Key, Signed};
use crate::model::time::Duration;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The secret key. The public key is the node's id.
    pub key: Key,
    /// Number of this daemon start, already on disk.
    pub incarnation: Incarnation,
    /// The highest term on disk.
    pub term: Term,
    /// The join order, if known: 0 for the founder.
    pub seniority: Option<u64>,
    /// What this node may do.
    pub rights: Rights,
    /// The user that this node's membership names.
    pub user: Option<String>,
    /// What nodes may do that have proven no rights. Simulated nodes have no memberships.
    pub unproven_rights: Rights,
    /// The constant part of its report.
    pub facts: Facts,
    /// Addresses to dial while there is no link.
    pub bootstrap: Vec<String>,
    /// Nodes known before this start, and their addresses. They are dialled from time to time.
    pub remembered: Vec<(NodeId, Vec<String>)>,
    /// The last reports known before this start, including this node's own.
    pub reports: Vec<Signed<Report>>,
    /// Seed of all random generators.
    pub seed: [u8; 32],
    /// How long to listen before claiming to be controller: [`election::LISTEN`], or zero if no
    /// other node is known.
    ///
    /// [`election::LISTEN`]: crate::core::mesh::election::LISTEN
    pub listen: Duration,
    /// Most tasks that may run on this node at once.
    pub tasks_max: u32,
    /// How many ended jobs this node remembers as their home.
    pub keep_jobs: usize,
}
