//! gpuvine: a peer-to-peer GPU cluster without a head node.
//!
//! Modules, lowest first: `model` is plain data; `core` contains the state machines and does no
//! I/O; `wire` and `auth` encode and authenticate messages; `net`, `runtime`, `gpu` and `store` do
//! the I/O and do not import each other; `content` stores and sends the files of jobs; `daemon`
//! connects them to the core; `client` sends jobs and files through `api`; `cli` is its front end.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux runs tasks"))]

#[cfg(feature = "daemon")]
pub mod api;
#[cfg(feature = "daemon")]
pub mod auth;
#[cfg(feature = "daemon")]
mod best_effort;
#[cfg(feature = "daemon")]
pub mod cli;
#[cfg(feature = "daemon")]
mod client;
#[cfg(feature = "daemon")]
pub mod clock;
#[cfg(feature = "daemon")]
pub mod config;
#[cfg(feature = "daemon")]
mod content;
pub mod core;
#[cfg(feature = "daemon")]
pub mod daemon;
#[cfg(feature = "daemon")]
mod doctor;
#[cfg(feature = "daemon")]
mod fs;
#[cfg(all(feature = "daemon", any(test, fuzzing)))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "daemon")]
mod gpu;
#[cfg(feature = "daemon")]
pub mod inside;
#[cfg(feature = "daemon")]
#[doc(hidden)]
pub mod loopback;
#[cfg(feature = "daemon")]
mod metrics;
pub mod model;
#[cfg(feature = "daemon")]
pub mod net;
#[cfg(feature = "daemon")]
mod proxy;
#[cfg(all(test, feature = "daemon"))]
mod reference;
#[cfg(feature = "daemon")]
mod results;
#[cfg(feature = "daemon")]
pub mod runtime;
#[cfg(feature = "daemon")]
mod signals;
#[cfg(feature = "daemon")]
mod slurm;
#[cfg(feature = "daemon")]
mod spawn;
#[cfg(feature = "daemon")]
mod steps;
#[cfg(feature = "daemon")]
pub mod store;
#[cfg(feature = "daemon")]
mod warnings;
pub mod wire;

/// Compiles the example of the manual.
#[cfg(doctest)]
#[doc = include_str!("../docs/reference/api.md")]
struct Manual;

/// Runs a process that the daemon starts from its own program, if the first argument names one.
/// `arguments` start with the program's name.
#[cfg(feature = "daemon")]
#[doc(hidden)]
pub fn helper_main(arguments: &[std::ffi::OsString]) -> Option<std::process::ExitCode> {
    let [_, first, rest @ ..] = arguments else { return None };
    Some(match first.to_str()? {
        daemon::upgrade::KEEPER => daemon::upgrade::keeper_main(rest),
        gpu::PROBE => gpu::probe_main(rest, runtime::hide_gpus_from_process),
        loopback::KEEPER => loopback::keeper_main(rest),
        runtime::INSIDE => inside::main(rest),
        runtime::PREPARE => runtime::prepare_main(rest),
        runtime::REMOTE => steps::remote_main(rest),
        runtime::STEPS => steps::keeper_main(rest),
        runtime::SUPERVISOR => runtime::supervisor_main(rest),
        runtime::TERMINAL => inside::terminal_main(rest),
        _ => return None,
    })
}
