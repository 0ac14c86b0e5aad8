//! Reads how much processor time and memory the processes of tasks use.

use std::collections::BTreeMap;
use std::fs;

use super::processes;
use crate::model::time::Duration;

/// One process.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessLoad {
    pub(crate) pid: u32,
    /// The name of its program, as `top` shows it.
    pub(crate) program: String,
    /// Its own processor time, and that of its children that have ended.
    pub(crate) cpu: Duration,
    pub(crate) cpu_of_children: Duration,
    /// Its resident memory, and the part of it that is in files or shared memory.
    pub(crate) resident_bytes: u64,
    pub(crate) shared_bytes: u64,
}

/// For each of these processes: the process itself, followed by all its descendants. It blocks.
pub(crate) fn loads_below(roots: &[u32]) -> Vec<Vec<ProcessLoad>> {
    let mut found = BTreeMap::new();
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for pid in processes::all() {
        if let Some((parent, process)) = read(pid) {
            children.entry(parent).or_default().push(pid);
            found.insert(pid, process);
        }
    }

    let family = |root: &u32| {
        let mut family = Vec::new();
        let mut next = vec![*root];
        while let Some(pid) = next.pop() {
            family.extend(found.remove(&pid).map(with_memory));
            next.extend(children.remove(&pid).unwrap_or_default());
        }
        family
    };
    roots.iter().map(family).collect()
}

/// The parent of a process, and the process without its memory. See proc_pid_stat(5).
fn read(pid: u32) -> Option<(u32, ProcessLoad)> {
    let stat = String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat")).ok()?).into_owned();
    let (program, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
    // The fields from the third one on.
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let time = |user: usize, system: usize| {
        let ticks = field(user)? + field(system)?;
        Some(Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second()))
    };

    let process = ProcessLoad {
        pid,
        program: program.to_owned(),
        cpu: time(14, 15)?,
        cpu_of_children: time(16, 17)?,
        ..ProcessLoad::default()
    };
    Some((field(4)?.try_into().ok()?, process))
}

fn with_memory(process: ProcessLoad) -> ProcessLoad {
    let statm = fs::read_to_string(format!("/proc/{}/statm", process.pid)).unwrap_or_default();
    let pages =
        statm.split_ascii_whitespace().skip(1).filter_map(|pages| pages.parse::<u64>().ok());
    let mut bytes = pages.map(|pages| pages * rustix::param::page_size() as u64);
    let resident_bytes = bytes.next().unwrap_or(0);
    ProcessLoad { resident_bytes, shared_bytes: bytes.next().unwrap_or(0), ..process }
}
