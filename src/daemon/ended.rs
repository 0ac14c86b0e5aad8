//! Reasons for a daemon to end without being told to.

use crate::store::StoreError;

/// Why a daemon ended without being told to.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    /// Another machine uses the same identity and started earlier.
    #[error("another machine at {at} uses this node's identity and started earlier; {REMEDY}")]
    Duplicate {
        /// Address of the other machine.
        at: String,
    },
    /// The daemon can neither send nor receive.
    #[error("the network part of this daemon failed: restart the daemon; its tasks keep running")]
    Network,
    /// The mesh refused this node, and retrying would not help.
    #[error("{0}")]
    Refused(String),
}

/// Whether a daemon ended because another one uses its identity. A restart would not help.
pub fn is_duplicate(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Ended::Duplicate { .. }))
        || matches!(error.downcast_ref(), Some(StoreError::Copy { .. }))
}

/// What to do about two machines with the same identity.
pub(super) const REMEDY: &str =
    "a state directory works on one machine only: remove the copy and join with a new ticket";
