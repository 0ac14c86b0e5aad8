//! The daemon: the event loop owns the core and performs its effects; all other parts report to it
//! through the [`inbox`].

#[doc(hidden)]
pub mod board;
mod ended;
mod event_loop;
mod executor;
mod files;
mod home;
mod host;
mod http;
mod inbox;
mod links;
pub(crate) mod mesh;
mod parameters;
mod services;
pub mod setup;
mod shutdown;
pub mod start;
mod streams;
pub(crate) mod temporary;
pub(crate) mod upgrade;
mod views;
mod watch;

pub(crate) use self::host::gpus::{ROSTER, inventory, probe};
pub(crate) use self::host::isolation::explain as explain_isolation;

#[cfg(any(test, fuzzing))]
pub(crate) use self::files::ToStage;
#[cfg(any(test, fuzzing))]
pub(crate) use self::host::accounts::{has_all_ids, subordinate_ranges};
#[cfg(any(test, fuzzing))]
pub(crate) use self::mesh::administration::describe as describe_deed;
