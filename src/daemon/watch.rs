//! What people and monitoring see of the mesh. No decision about a job depends on it.

pub(super) mod history;
pub(super) mod job_feed;
pub(super) mod members_api;
pub(super) mod metrics;
pub(super) mod node_counts;
pub(super) mod observer;
pub(super) mod usage_copies;
