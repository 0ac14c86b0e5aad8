//! Real daemons on one machine: the demo, a mesh to try out, and the benchmarks.

mod bench;
pub mod command;
mod demo;
mod files;
mod joining;
mod queue;
mod report;
mod talk;
mod up;
mod witness;

pub(crate) use crate::daemons::{mesh, task};
