//! Pure state machines that take `(input, now)` and push effects.
//!
//! Each state machine is a struct with three kinds of methods:
//!
//! - `handle(input, now, out)` changes its state and pushes effects into an
//!   [`Outbox`](crate::model::outbox::Outbox);
//! - `deadline()` returns when it needs `Input::Deadline` next, if at all;
//! - queries, which change nothing.
//!
//! Nothing here reads a clock, socket, file, environment variable or global random generator, so
//! the daemon and the simulator run the same code. To make state durable, a state machine pushes
//! `Store`, waits for `Stored`, and only then sends messages. Refusals are values, not errors.
//! Input from the network can be duplicated, late, lost or malicious.

pub mod executor;
pub mod jobs;
pub mod mesh;
pub mod node;
pub mod policy;
pub mod scheduler;
#[doc(hidden)]
pub mod service;
