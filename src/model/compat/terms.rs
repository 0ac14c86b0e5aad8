//! The terms of requests and those of leases have one encoding, which their submitter carries.

use serde::{Deserialize, Serialize};

use crate::model::cbor::is_default;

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
    pub protected_secs: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub gives_way: bool,
}
