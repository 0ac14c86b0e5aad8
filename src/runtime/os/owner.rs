//! Finds the task to which a process belongs.

use std::fs;

use super::processes::claimed_task;
use crate::runtime::storage::task_state::trail;

/// The task that has started a process. An empty text if the process names another one. `None` if
/// it does not belong to a task.
pub(crate) fn task_above(pid: u32) -> Option<String> {
    let (claimed, supervisor, folder) = claimed_task(pid)?;
    // A supervisor works in the folder of its task. Without root, it does not show that.
    let known = fs::read_link(format!("/proc/{supervisor}/cwd")).ok();
    let known = known.and_then(|path| Some(path.file_name()?.to_str()?.to_owned()));
    let is_its = |task: &String| {
        trail(&folder.join(task)).is_some_and(|trail| trail.supervisor() == supervisor)
    };
    Some(known.or(claimed).filter(is_its).unwrap_or_default())
}
