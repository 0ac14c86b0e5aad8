//! Integration tests with real daemons, sockets and processes, in temporary folders and over
//! loopback. Every test has a mesh of its own and cleans up after itself.

#![expect(clippy::expect_used, clippy::unwrap_used, reason = "a test fails by panicking")]

/// Shared with the demo and the benchmarks.
#[path = "../support/live"]
#[expect(dead_code, reason = "only the benchmarks use some of it")]
mod live {
    pub(crate) mod mesh;
    pub(crate) mod task;
}

mod admin;
mod admission;
mod adopt;
mod apart;
mod arrays;
mod assumptions;
mod board;
mod brevity;
mod cancel;
mod checksums;
mod conditions;
mod confinement;
mod containers;
mod cuda;
mod data;
mod dead_disk;
mod demo;
mod detached;
mod direct;
mod disk;
mod doctor;
mod drain;
mod duplicate;
mod early;
mod edits;
mod endurance;
mod failover;
mod failures;
mod faults;
mod files;
mod first_day;
mod first_use;
mod floods;
mod gangs;
mod git;
mod gpus;
mod hints;
mod inference;
mod inside;
mod isolation;
mod job_file;
mod lab;
mod lan;
mod laptops;
mod limits;
mod logging;
mod logs;
mod machines;
mod manual;
mod measured_shares;
mod metrics;
mod nat;
mod notify;
mod nvml;
mod packages;
mod pipelines;
mod privacy;
mod questions;
mod queue_order;
mod race;
mod reading;
mod relay;
mod released;
mod remote;
mod rerun;
mod restart;
mod results;
mod retries;
mod rights;
mod run;
mod second_run;
mod secrets;
mod service;
mod shares;
mod show;
mod slurm;
mod ssh;
mod start;
mod steps;
mod storm;
mod streams;
mod supervisor;
mod support;
mod survival;
mod sweeps;
mod task_home;
mod temporary;
mod terminal;
mod time_limit;
mod top;
mod typed;
mod unread;
mod upgrade;
mod usage;
mod user_limits;
mod waiting;
mod web;
