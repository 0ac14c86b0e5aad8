//! What a job finds on its node: packages, containers, its home and its variables.

mod assumptions;
mod containers;
mod limits;
pub(crate) mod packages;
mod task_home;
