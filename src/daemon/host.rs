//! The machine on which the daemon runs: its GPUs, accounts, memory, disk and programs.

pub(super) mod accounts;
pub(super) mod curl;
pub(super) mod disk;
pub(super) mod gpus;
pub(super) mod isolation;
pub(super) mod look_as;
pub(super) mod memory;
pub(super) mod privacy;
pub(super) mod unix_users;
