//! Integration tests with real daemons, sockets and processes, in temporary folders and over
//! loopback. Every test has a mesh of its own and cleans up after itself.

/// Shared with the demo and the benchmarks.
#[path = "../support/live"]
#[expect(dead_code, reason = "only the benchmarks use some of it")]
mod live {
    pub(crate) mod mesh;
    pub(crate) mod task;
}

mod commands;
mod environment;
mod files;
mod jobs;
mod network;
mod nodes;
mod queue;
mod released;
mod results;
mod security;
mod shells;
mod slurm;
mod support;
mod watching;
