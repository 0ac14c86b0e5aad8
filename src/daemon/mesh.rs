//! This node as a member: who is admitted, what admins have decided, and who can be reached.

pub(super) mod administration;
pub(super) mod admission;
pub(super) mod diagnostics;
pub(super) mod local_membership;
pub(super) mod member_filter;
pub(super) mod members;
pub(crate) mod reach;
pub(super) mod user_limits;
