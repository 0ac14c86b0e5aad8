//! What tasks need from the operating system: accounts, processes, control groups and sockets.

pub(crate) mod abstract_sockets;
pub(super) mod account;
pub(super) mod control_groups;
pub(super) mod descriptors;
pub(crate) mod guests;
pub(super) mod load;
pub(crate) mod mount_table;
pub(crate) mod open_files;
pub(super) mod owner;
pub(super) mod port;
pub(crate) mod processes;
pub(super) mod programs;

use crate::model::platform::Architecture;

/// The architecture of this machine's processor.
pub(crate) fn architecture() -> Architecture {
    let name = rustix::system::uname().machine().to_string_lossy().into_owned();
    Architecture::named(&name)
}
