//! gpuvine: a peer-to-peer GPU cluster without a head node.
//!
//! Modules, lowest first: `model` is plain data; `core` contains the state machines and does no
//! I/O; `wire` and `auth` encode and authenticate messages; `net`, `runtime`, `gpu` and `store` do
//! the I/O and do not import each other; `content` stores and sends the files of jobs; `daemon`
//! connects them to the core; `cli` talks to the daemon through `api` only.

#[cfg(feature = "daemon")]
pub mod api;
#[cfg(feature = "daemon")]
pub mod auth;
#[cfg(feature = "daemon")]
pub mod cli;
#[cfg(feature = "daemon")]
pub mod clock;
#[cfg(feature = "daemon")]
pub mod config;
#[cfg(feature = "daemon")]
mod content;
pub mod core;
#[cfg(feature = "daemon")]
pub mod daemon;
#[cfg(all(feature = "daemon", any(test, fuzzing)))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "daemon")]
mod gpu;
#[cfg(feature = "daemon")]
pub mod inside;
pub mod model;
#[cfg(feature = "daemon")]
pub mod net;
#[cfg(feature = "daemon")]
pub mod runtime;
#[cfg(feature = "daemon")]
mod signals;
#[cfg(feature = "daemon")]
pub mod store;
pub mod wire;
