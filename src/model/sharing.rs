//! What requests and leases say about a run that has `--share` without a size.
//!
//! Such a run asks for a whole GPU, and its lease looks like that of a whole GPU. So neither
//! another kind of job nor an earlier version puts anything beside it.

use serde::{Deserialize, Serialize};

use super::cbor::is_default;

/// A checksum of a command with its variables and its files. The elements of an array have the
/// same.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct CommandId(pub u32);

/// A run whose node measures how much it needs.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
pub struct Run {
    /// What it runs.
    pub command: CommandId,
    /// Whether it has run before. It then has its GPU to itself, so sharing harms it once at most.
    #[serde(skip_serializing_if = "is_default")]
    pub is_repeated: bool,
    /// In a lease: what its node has measured, once the run has taken memory of its GPU.
    #[serde(skip_serializing_if = "is_default")]
    pub measured: Option<Measured>,
}

impl Run {
    /// A run of a job that has run so often before.
    pub const fn new(command: CommandId, restarts: u64) -> Self {
        Self { command, is_repeated: restarts > 0, measured: None }
    }

    /// Whether it may have neighbours.
    pub(crate) const fn may_share(self) -> bool {
        !self.is_repeated
    }
}

/// What a node has measured of a run.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
pub struct Measured {
    /// What the run uses.
    pub size: RunSize,
    /// Whether its GPU memory has stopped growing.
    #[serde(skip_serializing_if = "is_default")]
    pub is_steady: bool,
    /// The idle time of the node's CPUs, in percent of one CPU.
    pub idle_cpus: u32,
}

/// How much of its GPU and of its node a run uses.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
pub struct RunSize {
    /// The peak of its GPU memory.
    pub gpu_mib: u32,
    /// Its part of the GPU's utilization, in percent.
    pub gpu_load: u32,
    /// The peak of its RAM.
    pub ram_mib: u32,
    /// Its processor time, in percent of one CPU.
    pub cpu_load: u32,
}

impl RunSize {
    /// The peak of its GPU memory, in bytes.
    pub(crate) fn gpu_bytes(self) -> u64 {
        u64::from(self.gpu_mib) << 20
    }

    /// The same loads, with the higher peaks of both.
    pub(crate) fn with_peaks_of(self, other: Self) -> Self {
        let gpu_mib = self.gpu_mib.max(other.gpu_mib);
        Self { gpu_mib, ram_mib: self.ram_mib.max(other.ram_mib), ..self }
    }

    /// The higher value of each figure.
    pub(crate) fn at_least(self, other: Self) -> Self {
        let gpu_load = self.gpu_load.max(other.gpu_load);
        Self { gpu_load, cpu_load: self.cpu_load.max(other.cpu_load), ..self.with_peaks_of(other) }
    }
}
