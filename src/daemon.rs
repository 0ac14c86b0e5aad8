//! The daemon: the event loop owns the core and performs its effects; all other parts report to it
//! through the [`inbox`].

mod accounts;
#[doc(hidden)]
pub mod board;
mod curl;
mod disk;
mod ended;
mod event_loop;
mod executor;
mod files;
mod gpus;
mod history;
mod home;
mod http;
mod inbox;
mod isolation;
mod job_feed;
mod links;
mod members_api;
mod memory;
pub(crate) mod mesh;
mod metrics;
mod node_counts;
mod observer;
mod parameters;
pub mod setup;
pub mod start;
mod unix_users;
pub(crate) mod upgrade;
mod views;

pub(crate) use self::gpus::{inventory, probe};
pub(crate) use self::isolation::{NOT_ISOLATED, explain as explain_isolation};

#[cfg(any(test, fuzzing))]
pub(crate) use self::accounts::{has_all_ids, subordinate_ranges};
#[cfg(any(test, fuzzing))]
pub(crate) use self::mesh::administration::describe as describe_deed;
