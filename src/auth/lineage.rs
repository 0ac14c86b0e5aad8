//! Through which admins a machine has got its membership.

use std::fmt;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::digest::Digest;
use crate::model::id::NodeId;

/// A ticket's id: the hash of what its issuer signed. Binding does not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TicketId(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// Its first 12 hexadecimal digits, which is what users see of it.
impl fmt::Display for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0[..6]))
    }
}

/// One membership: a ticket, and the machine that it is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) node: NodeId,
    pub(super) ticket: TicketId,
    /// How many machines may use that ticket.
    pub(super) limit: u32,
    pub(super) user: Option<String>,
    /// The removals of that user that came before the ticket. They do not apply to it.
    pub(super) after: Vec<Digest>,
}

/// A membership, and those of the admins that it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lineage {
    /// The mesh key has issued the ticket of the first, and each has issued that of the next.
    pub(super) issuers: Vec<Link>,
    pub(super) member: Link,
}

impl Lineage {
    /// All links, each with the one that it has invited.
    pub(super) fn links(&self) -> impl Iterator<Item = (&Link, Option<&Link>)> {
        let all = || self.issuers.iter().chain([&self.member]);
        all().zip(all().skip(1).map(Some).chain([None]))
    }
}
