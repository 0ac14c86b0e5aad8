//! Views of the mesh, events and notifications.

mod board;
mod metrics;
pub(crate) mod notify;
mod top;
mod usage;
mod web;
