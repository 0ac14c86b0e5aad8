//! `--propagate`: a job gets the soft limits of its submitter, and a step those of its `srun`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

const RESOURCES: [(&str, Resource); 10] = [
    ("AS", Resource::As),
    ("CORE", Resource::Core),
    ("CPU", Resource::Cpu),
    ("DATA", Resource::Data),
    ("FSIZE", Resource::Fsize),
    ("MEMLOCK", Resource::Memlock),
    ("NOFILE", Resource::Nofile),
    ("NPROC", Resource::Nproc),
    ("RSS", Resource::Rss),
    ("STACK", Resource::Stack),
];

/// Limits that follow the size of a machine. Those of a laptop would break InfiniBand and data
/// loaders on a server, so they are sent only on request.
const OF_MACHINE: [&str; 2] = ["MEMLOCK", "NPROC"];

/// Soft limits by their names in Slurm; `None` is unlimited.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Limits(Vec<(String, Option<u64>)>);

impl Limits {
    /// The limits of this process that a value of `--propagate` names.
    pub(crate) fn own(named: Option<&str>) -> Result<Self, String> {
        let named = named.map(str::to_uppercase);
        let known = RESOURCES.map(|(name, _)| name);
        let names: Vec<&str> = match named.as_deref() {
            // A Mac allows only 256 open files.
            None if !cfg!(target_os = "linux") => Vec::new(),
            None => known.into_iter().filter(|name| !OF_MACHINE.contains(name)).collect(),
            Some("" | "ALL") => known.into(),
            Some("NONE") => Vec::new(),
            Some(list) => list.split(',').map(|name| name.trim_start_matches("RLIMIT_")).collect(),
        };
        let read = |name: &str| match resource(name) {
            Some(resource) => Ok((name.to_owned(), getrlimit(resource).current)),
            None => Err(format!("--propagate {name}: use ALL, NONE, {}", known.join(", "))),
        };
        names.into_iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Starts a process with these limits, as far as the hard limits of this one allow.
    pub(crate) fn apply<T>(&self, spawn: impl FnOnce() -> T) -> T {
        let change = |(name, soft): &(String, Option<u64>)| {
            let resource = resource(name)?;
            let before = getrlimit(resource);
            let current = soft.iter().chain(&before.maximum).min().copied();
            setrlimit(resource, Rlimit { current, ..before }).ok()?;
            Some((resource, before))
        };
        let changed: Vec<_> = self.0.iter().filter_map(change).collect();
        let spawned = spawn();
        for (resource, before) in changed.into_iter().rev() {
            // Cannot fail, because the hard limit is the same.
            let _ = setrlimit(resource, before);
        }
        spawned
    }
}

fn resource(name: &str) -> Option<Resource> {
    RESOURCES.iter().find(|(known, _)| *known == name).map(|(_, resource)| *resource)
}

/// The umask of this process. It can be read only by changing it.
pub(crate) fn own_umask() -> u32 {
    let mask = rustix::process::umask(rustix::fs::Mode::empty());
    rustix::process::umask(mask);
    u32::from(mask.bits() as u16)
}
