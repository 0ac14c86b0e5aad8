//! Tells whether a socket belongs to the task of a guest: a user from whom the node hides the files
//! of its owner. Without root, such a task has the owner's account.
//!
//! A task can hide its descriptors. So while a guest's task runs, a socket counts as the guest's
//! unless something proves that it is the owner's.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::control_groups::unified_group;
use super::processes::{all, descendants, is_supervisor, user_of};

/// The client's end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Socket {
    pub(crate) inode: u64,
    /// The inode of the control group of the process that has created the socket, if it is known.
    pub(crate) group: Option<u64>,
}

/// Whether a socket may be that of a guest. The task below the supervisor `except` does not count.
/// Blocks.
pub(crate) fn may_hold(socket: Socket, except: Option<u32>) -> bool {
    let account = rustix::process::geteuid().as_raw();
    let own: Vec<u32> = all().into_iter().filter(|pid| user_of(pid) == Some(account)).collect();
    let supervisors = own.iter().filter(|pid| is_supervisor(**pid) && has_covers(**pid));
    let supervisors: Vec<u32> = supervisors.copied().filter(|pid| Some(*pid) != except).collect();
    if supervisors.is_empty() {
        return false;
    }

    let below = supervisors.iter().flat_map(|supervisor| descendants(*supervisor));
    let mut of_guests: Vec<u32> = below.map(|pid| pid.as_raw_pid().cast_unsigned()).collect();
    of_guests.extend(supervisors);
    let of_owner = own.iter().filter(|pid| !of_guests.contains(pid) && !is_supervisor(**pid));
    // The newest process is the most likely client.
    if of_owner.clone().rev().any(|pid| holds(*pid, socket.inode)) {
        return false;
    }

    // sshd hides its descriptors too, but each login has a control group that only root can enter.
    let is_in_group = |pid: &u32| socket.group.is_some() && group_of_root(*pid) == socket.group;
    of_guests.iter().any(is_in_group) || !of_owner.into_iter().any(is_in_group)
}

/// Whether a supervisor has hidden a folder from its task (`sandbox/covers.rs`).
fn has_covers(supervisor: u32) -> bool {
    let mounts = fs::read_to_string(format!("/proc/{supervisor}/mountinfo")).unwrap_or_default();
    mounts.lines().any(|line| line.contains(" - tmpfs gpuvine ") && line.contains("mode=111"))
}

fn holds(pid: u32, socket: u64) -> bool {
    let target = format!("socket:[{socket}]");
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let mut links = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    links.any(|link| link.as_os_str() == &*target)
}

/// The inode of the control group of a process, if only root can move a process there.
fn group_of_root(pid: u32) -> Option<u64> {
    let group = unified_group(pid)?;
    let is_of_root = group.join("cgroup.procs").metadata().ok()?.uid() == 0;
    is_of_root.then_some(group.metadata().ok()?.ino())
}
