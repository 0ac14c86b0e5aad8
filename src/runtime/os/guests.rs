//! Tells whether a socket belongs to the task of a guest: a user from whom the node hides the files
//! of its owner. Without root, such a task has the owner's account.

use std::fs;
use std::io::ErrorKind;

use super::processes::{all, descendants, is_supervisor, user_of};

/// What the processes of this account show about a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holding {
    Yes,
    No,
    /// Programs such as sshd forbid to look at their descriptors.
    Unknown,
}

/// Whether the socket with this inode may be that of a guest. The task below the supervisor
/// `except` does not count. Blocks.
pub(crate) fn may_hold(socket: u64, except: Option<u32>) -> bool {
    let account = rustix::process::geteuid().as_raw();
    let own: Vec<u32> = all().into_iter().filter(|pid| user_of(pid) == Some(account)).collect();
    let supervisors = own.iter().filter(|pid| is_supervisor(**pid) && has_covers(**pid));
    let supervisors: Vec<u32> = supervisors.copied().filter(|pid| Some(*pid) != except).collect();
    if supervisors.is_empty() {
        return false;
    }

    let of_guests = supervisors.iter().flat_map(|supervisor| descendants(*supervisor));
    let of_guests: Vec<u32> = of_guests.map(|pid| pid.as_raw_pid().cast_unsigned()).collect();
    let of_owner = own.iter().filter(|pid| !of_guests.contains(pid) && !is_supervisor(**pid));
    let mut has_unknown = false;
    // The newest process is the most likely client.
    for holding in of_owner.rev().map(|pid| holding(*pid, socket)) {
        if holding == Holding::Yes {
            return false;
        }
        has_unknown |= holding == Holding::Unknown;
    }
    !has_unknown || of_guests.iter().any(|pid| holding(*pid, socket) != Holding::No)
}

/// Whether a supervisor has hidden a folder from its task (`sandbox/covers.rs`).
fn has_covers(supervisor: u32) -> bool {
    let mounts = fs::read_to_string(format!("/proc/{supervisor}/mountinfo")).unwrap_or_default();
    mounts.lines().any(|line| line.contains(" - tmpfs gpuvine ") && line.contains("mode=111"))
}

fn holding(pid: u32, socket: u64) -> Holding {
    let target = format!("socket:[{socket}]");
    let descriptors = match fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(descriptors) => descriptors,
        Err(error) if error.kind() == ErrorKind::NotFound => return Holding::No,
        Err(_) => return Holding::Unknown,
    };
    let mut links = descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
    if links.any(|link| link.as_os_str() == &*target) { Holding::Yes } else { Holding::No }
}
