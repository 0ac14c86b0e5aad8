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
#[cfg(feature = "live")]
pub mod testing;

#[cfg(feature = "live")]
pub mod live;
#[cfg(feature = "live")]
mod watch;
