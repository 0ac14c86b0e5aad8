//! Requests about one machine: its GPUs, its disk, its tasks and its maintenance.

pub(super) mod disk;
pub(super) mod drain;
pub(super) mod gpus;
pub(super) mod lending;
pub(super) mod maintenance;
pub(super) mod tasks;
