//! `--propagate`: a job gets the soft limits of its submitter, and a step those of its `srun`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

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

    /// The names of those that would end a long job, or keep CUDA from starting.
    pub(crate) fn harmful(&self) -> impl Iterator<Item = &str> {
        let finite = self.0.iter().filter(|(_, soft)| soft.is_some());
        finite.map(|(name, _)| name.as_str()).filter(|name| ["AS", "CPU", "DATA"].contains(name))
    }

    /// Gives a command these limits, as far as the hard limits of this process allow.
    #[expect(unsafe_code, reason = "only `pre_exec` limits a child without its parent")]
    pub(crate) fn apply<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let change = |(name, soft): &(String, Option<u64>)| {
            let resource = resource(name)?;
            let own = getrlimit(resource);
            let current = soft.iter().chain(&own.maximum).min().copied();
            (current != own.current).then_some((resource, Rlimit { current, ..own }))
        };
        let changes: Vec<_> = self.0.iter().filter_map(change).collect();
        if changes.is_empty() {
            return command;
        }
        let set = move || {
            for (resource, limit) in &changes {
                // A Mac refuses some values below the hard limit.
                let _ = setrlimit(*resource, *limit);
            }
            Ok(())
        };
        // SAFETY: `set` only makes system calls. It neither allocates nor locks.
        unsafe { command.pre_exec(set) }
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
