//! gpuvine on one machine: simulations, exhaustive checks, benchmarks and a live mesh.
//!
//! The default feature `live` runs real daemons as processes. Without it, this crate depends on the
//! sans-IO core only. Building it that way proves that the core does not import the rest.

pub mod command;
mod console;
mod exhaustive;
mod figures;
mod replay;
mod scale;
mod sim;
pub mod stopwatch;

/// Shared with the whole-program tests.
#[cfg(feature = "live")]
#[path = "../../tests/support/live"]
#[expect(dead_code, reason = "only the tests use some of it")]
mod daemons {
    pub(crate) mod mesh;
    pub(crate) mod task;
}
#[cfg(feature = "live")]
pub mod live;
#[cfg(feature = "live")]
mod watch;
