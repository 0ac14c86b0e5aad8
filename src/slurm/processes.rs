//! The numbers of a job's processes.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

/// The variable with the value of `--ntasks-per-node`, for `gpuvine show`.
pub(crate) const COPIES: &str = "GPUVINE_NTASKS_PER_NODE";

/// Tells `srun` the number of processes of a job whose nodes do not all have as many.
pub(crate) const TASKS: &str = "GPUVINE_NTASKS";

/// How many processes a command has on each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Processes {
    ForEachGpu,
    Number(NonZeroU32),
}

impl FromStr for Processes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "gpu" => Ok(Self::ForEachGpu),
            _ => text.parse().map(Self::Number).map_err(|_| "neither a number nor `gpu`"),
        }
    }
}

impl fmt::Display for Processes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ForEachGpu => f.write_str("gpu"),
            Self::Number(number) => number.fmt(f),
        }
    }
}

impl Processes {
    /// Their number, with so many GPUs on the node.
    pub(crate) fn number(self, gpus: u32) -> u32 {
        match self {
            Self::ForEachGpu => gpus.max(1),
            Self::Number(number) => number.get(),
        }
    }
}

/// Parses a number of processes, nodes or GPUs.
pub(crate) fn count(value: &str) -> Result<NonZeroU32, String> {
    value.parse().map_err(|_| "it is not a number from 1".into())
}
