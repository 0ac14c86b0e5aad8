//! A process that uses a GPU.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A process that uses a GPU but belongs to no task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GpuProcess {
    /// Its process id, if known.
    pub pid: Option<u32>,
    /// Its user, if known.
    pub user: Option<String>,
    /// Its program, if known.
    pub program: Option<String>,
    /// GPU memory that it uses, in bytes. Reports keep the value from when it was first seen.
    pub memory_bytes: Option<u64>,
}

/// For example `python (pid 4711) run by ada uses 21.0 GiB`.
impl fmt::Display for GpuProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.program.as_deref().unwrap_or("an unknown process"))?;
        if let Some(pid) = self.pid {
            write!(f, " (pid {pid})")?;
        }
        if let Some(user) = &self.user {
            write!(f, " run by {user}")?;
        }
        match self.memory_bytes {
            Some(bytes) => write!(f, " uses {:.1} GiB", bytes as f64 / (1u64 << 30) as f64),
            None => f.write_str(" uses it"),
        }
    }
}
