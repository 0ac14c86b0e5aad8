//! Which limits a node enforces on its tasks.

use serde::{Deserialize, Serialize};

use crate::model::cbor::is_default;

/// What the tasks of a node cannot exceed, whatever they do. Earlier versions enforce nothing.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Enforced {
    /// The GPUs that they were given.
    pub gpus: bool,
    /// The share of the CPU time that they asked for, if others need the rest.
    pub cpus: bool,
    /// The memory that they asked for.
    pub memory: bool,
    /// A number of processes.
    pub processes: bool,
}

impl Enforced {
    /// Whether the limit that users call like this is not enforced.
    pub fn lacks(self, name: &str) -> bool {
        self.missing().any(|missing| missing == name)
    }

    /// What is not enforced, as users call it.
    pub fn missing(self) -> impl Iterator<Item = &'static str> {
        let Self { gpus, cpus, memory, processes } = self;
        let all = [(gpus, "GPUs"), (cpus, "CPUs"), (memory, "memory"), (processes, "processes")];
        all.into_iter().filter(|(is_enforced, _)| !is_enforced).map(|(_, name)| name)
    }
}
