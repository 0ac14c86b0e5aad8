//! Real daemons on one machine: the demo, a mesh to try out, and the benchmarks.

mod bench;
pub mod command;
mod demo;
mod files;
pub mod leftovers;
pub mod mesh;
pub mod port;
mod queue;
mod report;
mod talk;
pub mod task;
mod up;
mod witness;
