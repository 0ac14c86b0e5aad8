//! Plain data that all modules share: ids, specs, reports, grants, limits, time.
//!
//! It makes no decisions and imports nothing from other modules.

pub mod access;
mod architecture;
pub mod array;
pub mod backoff;
pub mod card;
pub mod cbor;
pub mod change;
pub mod command_line;
#[cfg_attr(not(feature = "daemon"), allow(dead_code, reason = "the simulator has no files"))]
pub(crate) mod compat;
pub mod contact;
pub mod control;
pub mod data;
#[cfg(feature = "daemon")]
pub(crate) mod edits;
pub mod enforced;
pub mod exit_status;
pub mod files;
pub mod filter;
pub mod folder;
#[doc(hidden)]
pub mod following;
pub mod gang;
pub mod gpu_spec;
pub mod grant;
pub mod id;
#[cfg_attr(not(feature = "daemon"), allow(dead_code, reason = "the simulator has no images"))]
pub(crate) mod image;
pub mod limits;
pub mod machine_need;
#[doc(hidden)]
pub mod mandate;
pub mod memory_size;
pub mod node_map;
#[doc(hidden)]
pub mod notify;
pub(crate) mod order;
pub mod outbox;
#[cfg(feature = "daemon")]
pub(crate) mod outside;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "the simulator has no files"))]
pub(crate) mod pipeline;
#[doc(hidden)]
pub mod platform;
#[cfg(feature = "daemon")]
pub(crate) mod redraws;
#[doc(hidden)]
pub mod renewal;
pub mod replica;
pub mod report;
pub mod request;
mod requirements;
mod resource_request;
pub mod results;
#[doc(hidden)]
pub mod saved_text;
#[cfg(feature = "daemon")]
pub(crate) mod secret;
#[doc(hidden)]
pub mod service;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "the simulator has no streams"))]
pub(crate) mod service_call;
#[doc(hidden)]
pub mod sharing;
#[cfg(feature = "daemon")]
pub(crate) mod shell_command;
pub mod signed;
pub mod stream;
pub(crate) mod sweep;
pub mod task;
#[doc(hidden)]
pub mod temporary;
#[doc(hidden)]
pub mod terms;
pub mod text;
pub mod time;
pub mod timers;
#[doc(hidden)]
pub mod torch;
pub mod transfer;
#[cfg(feature = "daemon")]
pub(crate) mod user_environment;
#[doc(hidden)]
pub mod user_rule;

/// Displays the variants of enums as they are serialized, so that tables and JSON agree.
macro_rules! display_as_serialized {
    ($($name:ident)*) => {$(
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                serde::Serialize::serialize(self, f)
            }
        }
    )*};
}
pub(crate) use display_as_serialized;
