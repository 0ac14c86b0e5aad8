//! The fork server, from which supervisors are forked.
//!
//! Executing this program takes milliseconds, mostly for linking and for memory that is freed right
//! away. Forking a process that was just executed and has no threads takes a tenth of that. So a
//! daemon executes one fork server, and sends it a socket for each supervisor that it needs. After
//! its daemon is gone, the fork server stays as long as its supervisors do: it adopts the processes
//! that a killed supervisor leaves behind, so that they can be found.
//!
//! It sees the control groups of all tasks, so it also tells the kernel which task is the largest.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::unistd::{ForkResult, fork};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{WaitOptions, wait};
use rustix::time::Timespec;
use signal_hook::consts::SIGCHLD;

use crate::clock;
use crate::model::time::{Duration, Instant};
use crate::runtime::os::control_groups::ControlGroups;
use crate::runtime::os::descriptors;

/// How often the tasks are ordered by their memory.
const ORDER_EVERY: Duration = Duration::from_secs(1);

/// Serves the daemon at standard input. Returns the daemon's socket in each new process, which
/// becomes a supervisor, and `None` in the fork server when its daemon is gone.
pub(super) fn serve(groups: &ControlGroups) -> io::Result<Option<UnixStream>> {
    groups.sweep();
    let (ended, write) = UnixStream::pair()?;
    ended.set_nonblocking(true)?;
    let handler = signal_hook::low_level::pipe::register(SIGCHLD, write)?;
    let stdin = io::stdin();
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{DumpableBehavior, set_child_subreaper, set_dumpable_behavior};
        set_child_subreaper(Some(rustix::process::getpid()))?;
        // Supervisors inherit this: other processes of the same user cannot inspect them.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    }
    let mut order_at = groups.enforced().memory.then(|| clock::now() + ORDER_EVERY);
    loop {
        if order_at.is_some_and(|at| at <= clock::now()) {
            groups.order_tasks();
            order_at = Some(clock::now() + ORDER_EVERY);
        }
        let asked = wait_for(stdin.as_fd(), &ended, order_at)?;
        super::signals::drain(&ended);
        reap(WaitOptions::NOHANG, groups);
        if !asked {
            continue;
        }
        let Some(daemon) = receive(stdin.as_fd())? else {
            // Keep adopting orphans until all supervisors have ended.
            reap(WaitOptions::empty(), groups);
            return Ok(None);
        };
        match fork_alone() {
            Ok(ForkResult::Child) => {
                signal_hook::low_level::unregister(handler);
                let nothing = std::fs::File::open("/dev/null")?;
                rustix::stdio::dup2_stdin(nothing)?;
                return Ok(Some(daemon.into()));
            }
            // This closes `daemon`. If the fork has failed, the daemon notices that.
            Ok(ForkResult::Parent { .. }) | Err(_) => {}
        }
    }
}

/// Forks a process that has no other threads.
pub(super) fn fork_alone() -> nix::Result<ForkResult> {
    // SAFETY: neither the fork server nor a supervisor has another thread, so no lock is held and
    // no memory is half written. The new process may do everything that this one may.
    #[expect(unsafe_code, reason = "there is no safe fork")]
    unsafe {
        fork()
    }
}

/// Waits for the daemon, the end of a supervisor, or a time. Returns whether it was the daemon.
fn wait_for(
    daemon: BorrowedFd<'_>,
    ended: &UnixStream,
    until: Option<Instant>,
) -> io::Result<bool> {
    let timeout = until.and_then(|at| Timespec::try_from(at.since(clock::now())).ok());
    let mut fds =
        [PollFd::from_borrowed_fd(daemon, PollFlags::IN), PollFd::new(ended, PollFlags::IN)];
    match poll(&mut fds, timeout.as_ref()) {
        Ok(_) => Ok(!fds[0].revents().is_empty()),
        Err(rustix::io::Errno::INTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Reaps supervisors that have ended, so that they do not stay as zombies, and removes their
/// control groups.
fn reap(options: WaitOptions, groups: &ControlGroups) {
    loop {
        match wait(options) {
            Ok(Some((ended, _))) => groups.remove(ended.as_raw_nonzero().get().unsigned_abs()),
            Err(rustix::io::Errno::INTR) => {}
            Ok(None) | Err(_) => return,
        }
    }
}

/// Receives the socket for the next supervisor; `None` when the daemon is gone.
fn receive(daemon: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    match descriptors::receive(daemon, &mut [0])? {
        (0, _) => Ok(None),
        (_, socket) => Ok(Some(socket.ok_or(io::ErrorKind::InvalidData)?)),
    }
}
