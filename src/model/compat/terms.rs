//! The terms of requests and those of leases have one encoding, which their submitter carries.

use serde::{Deserialize, Serialize};

use crate::model::cbor::is_default;
use crate::model::id::NodeId;
use crate::model::requirements::{AvoidedNodes, Requirements};
use crate::model::sharing::Run;

/// The encoding of the terms of a request, or of a lease.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
#[expect(missing_docs, reason = "`RequestTerms` and `LeaseTerms` explain the fields")]
pub struct Terms {
    #[serde(skip_serializing_if = "is_default")]
    pub grace_secs: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub ran_secs: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub waited_mins: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub is_element: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub is_replica: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub checked: Option<CheckedNodes>,
    #[serde(skip_serializing_if = "is_default")]
    pub requirements: Requirements,
    #[serde(skip_serializing_if = "is_default")]
    pub avoided: AvoidedNodes,
    #[serde(skip_serializing_if = "is_default")]
    pub protected_secs: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub gives_way: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub elements: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub run: Option<Run>,
}

/// A checksum of the nodes that would start a job. The default stands for no node.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct CheckedNodes(u16);

impl CheckedNodes {
    pub(crate) fn of(nodes: impl Iterator<Item = NodeId>) -> Self {
        let parts = nodes.map(|node| u16::from_le_bytes([node.0[0], node.0[1]]));
        Self(parts.fold(0, u16::wrapping_add).max(1))
    }
}
