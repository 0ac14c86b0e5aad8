//! Decides which task the kernel ends first when the machine runs out of memory.
//!
//! The kernel kills the process with the highest score, which is its own memory plus an adjustment,
//! both in thousandths of all memory (proc_pid_oom_score_adj(5)). Files in `/dev/shm` count for no
//! process, and many small processes look harmless. A control group counts both.
//!
//! So among the tasks without a memory limit, the largest keeps the highest adjustment, and each
//! other one loses the memory of all larger tasks. That is more than any of its processes has. It
//! still comes before a task with a limit, which can have only the rest of the memory.

use std::cmp::Reverse;
use std::fs;
use std::path::Path;

use super::{ControlGroups, Controller};

/// The adjustments of tasks without a memory limit. Only one task can have more than half of the
/// memory, so a lower one is never needed.
const SCORE_MAX: u64 = 1_000;
const SCORE_MIN: u64 = 500;

/// The lines of `memory.stat` with memory that the kernel cannot free, in both versions of control
/// groups. Version 2 has the swap space in a file of its own.
const USED_V1: &[&str] = &["total_rss", "total_shmem", "total_swap"];
const USED_V2: &[&str] = &["anon", "shmem"];

/// A running task without a memory limit.
struct Task {
    /// The ids of its processes, without the supervisor.
    processes: Vec<u32>,
    bytes: u64,
    /// The same in thousandths of all memory, rounded up.
    share: u64,
}

impl ControlGroups {
    /// Adjusts the scores of all tasks without a memory limit to what they use at present.
    pub(crate) fn order_tasks(&self) {
        let parent = self.0.iter().find(|it| it.controllers.contains(&Controller::Memory));
        let Some(parent) = parent else { return };
        let machine = read("/proc/meminfo".as_ref());
        let Some(kib) = number(&machine, "MemTotal:") else { return };
        let groups = fs::read_dir(&parent.folder).into_iter().flatten().flatten();
        let task = |group: fs::DirEntry| Task::of(&group.path(), parent.is_v1, kib << 10);
        let mut tasks: Vec<Task> = groups.filter_map(task).collect();
        tasks.sort_unstable_by_key(|task| Reverse(task.bytes));
        let mut score = SCORE_MAX;
        for task in tasks {
            for process in &task.processes {
                // It may have ended.
                let _ = fs::write(format!("/proc/{process}/oom_score_adj"), score.to_string());
            }
            score = score.saturating_sub(task.share).max(SCORE_MIN);
        }
    }
}

impl Task {
    /// The task in the group with this folder, on a machine with so many bytes of memory.
    fn of(group: &Path, is_v1: bool, machine: u64) -> Option<Self> {
        let supervisor: u32 = group.file_name()?.to_str()?.parse().ok()?;
        // The list is read before the limit, because a task gets its limit before it starts.
        let listed = read(&group.join("cgroup.procs"));
        let ids = listed.lines().filter_map(|id| id.parse::<u32>().ok());
        let processes: Vec<u32> = ids.filter(|id| *id != supervisor).collect();
        if processes.is_empty() {
            return None;
        }
        let value = |file: &str| read(&group.join(file)).trim().parse::<u64>().ok();
        let limit = value(if is_v1 { "memory.limit_in_bytes" } else { "memory.max" });
        if limit.is_some_and(|limit| limit <= machine) {
            return None;
        }
        let stat = read(&group.join("memory.stat"));
        let used = if is_v1 { USED_V1 } else { USED_V2 };
        let used = used.iter().filter_map(|name| number(&stat, name));
        let bytes = used.chain(value("memory.swap.current")).fold(0, u64::saturating_add);
        // Version 1 names the limit of the groups above, such as that of a container.
        let above = number(&stat, "hierarchical_memory_limit").unwrap_or(machine);
        let share = bytes.saturating_mul(SCORE_MAX).div_ceil(above.min(machine).max(1));
        Some(Self { processes, bytes, share })
    }
}

/// Empty if the file is missing.
fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// The number behind this name, in a text with one name on each line.
fn number(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines
        .find_map(|mut words| if words.next()? == name { words.next()?.parse().ok() } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_of_version_2_counts_its_shared_memory_unless_it_has_a_limit() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("7");
        fs::create_dir(&group).unwrap();
        let write = |file: &str, text: &str| {
            fs::write(group.join(file), text).unwrap();
            Task::of(&group, false, 2_000).map(|task| (task.processes, task.bytes, task.share))
        };
        write("memory.stat", "anon_thp 1\nanon 10\nfile 900\nshmem 300\n");
        write("memory.swap.current", "5\n");
        write("memory.max", "max\n");
        assert_eq!(write("cgroup.procs", "7\n"), None);
        assert_eq!(write("cgroup.procs", "7\n8\n9\n"), Some((vec![8, 9], 315, 158)));
        assert_eq!(write("memory.max", "400\n"), None);
    }
}
