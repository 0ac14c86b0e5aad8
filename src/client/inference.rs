//! Finds out what a job needs to run as its command does on the user's machine.
//!
//! A submission has three steps:
//!
//! 1. `observe` reads the project, the Python environment, and the paths and variables that the
//!    command and its code name. It runs no program. The result is plain [`facts::Facts`].
//! 2. `decide` is a pure function. It makes one [`Decision`] of those facts, the job's options and
//!    what the user has agreed to (`consent`). Each part of the decision has a reason.
//! 3. `submit.rs` sends the job. Most of the decision becomes ordinary options.

mod consent;
mod decide;
mod decision;
pub(crate) mod differences;
mod facts;
mod observe;
mod old_answers;
mod question;
mod requirement;

pub(super) use self::consent::Consent;
pub(super) use self::decide::decide;
pub(super) use self::decision::Decision;
pub(crate) use self::decision::{Reason, table};
pub(super) use self::observe::{Depth, Observed, mark_keys, observe};
pub(super) use self::old_answers::adopt;
pub(super) use self::question::{ask, tell, tell_missing, tell_untracked_keys};
