//! The daemon's process, as seen by a client that waits for its end.

use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::net::UnixStream;

use crate::clock::Wait;
use crate::model::time::Duration;

/// How often to check whether the process has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The process at the other end of a connection.
#[derive(Debug)]
pub struct Process {
    /// Its id. `None` if it runs in another PID namespace, e.g. in a container.
    pub pid: Option<i32>,
    /// Linux only. Unlike the id, it cannot be reused by another process.
    pidfd: Option<OwnedFd>,
    connection: UnixStream,
}

impl Process {
    pub(super) fn of(connection: UnixStream) -> Self {
        let pid = connection.peer_cred().ok().and_then(|peer| peer.pid()).filter(|pid| *pid > 0);
        Self { pid, pidfd: pid.and_then(open), connection }
    }

    /// Waits until the process has ended and its locks are released.
    ///
    /// # Errors
    /// If polling fails.
    pub async fn ended(&self) -> std::io::Result<()> {
        let Some(pidfd) = &self.pidfd else {
            // Less exact: the connection closes shortly before the process ends.
            return self.connection.readable().await;
        };
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        let mut wait = Wait::new("the end of the daemon", POLL_INTERVAL);
        while poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&now))? == 0 {
            wait.pause().await;
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn open(pid: i32) -> Option<OwnedFd> {
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()
}

#[cfg(not(target_os = "linux"))]
fn open(_: i32) -> Option<OwnedFd> {
    None
}
