//! Running a node: its daemon, its GPUs and its disk.

mod adopt;
mod blocked_output;
mod checksums;
mod cuda;
mod dead_disk;
pub(crate) mod disk;
mod doctor;
mod drain;
pub(crate) mod nvml;
mod restart;
mod start;
pub(crate) mod supervisor;
mod system_service;
mod temporary;
mod uninstall;
mod upgrade;
