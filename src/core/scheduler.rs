//! The controller's work: queue order, placement, grants.

pub mod controller;
#[cfg_attr(not(feature = "daemon"), allow(dead_code, reason = "the simulator has no views"))]
pub(crate) mod eligibility;
pub mod placement;
pub mod queue;
pub(crate) mod sharing;
