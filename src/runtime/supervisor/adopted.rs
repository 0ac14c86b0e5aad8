//! A process that gpuvine has not started, and that a job stands for.
//!
//! It cannot become a child of its supervisor, so nobody here learns its exit code. What it has
//! started is known only while it runs.

use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal};

use crate::model::task::Outcome;
use crate::runtime::os::processes::{ForeignProcess, descendants, user_of};

const UNKNOWN: &str = "its process has ended, and only the program that started it knows how";

/// See the module.
pub(super) struct Adopted {
    process: ForeignProcess,
    /// The process, and what it had started when it was told to end. Each with a descriptor that
    /// can be read when it has ended, and that never means a later process with the same id.
    watched: Vec<(Pid, OwnedFd)>,
    /// The last signal that they got from here.
    signal: Option<Signal>,
}

impl Adopted {
    /// Returns the process with its id.
    ///
    /// # Errors
    /// If it has ended, or the system is too old.
    pub(super) fn find(process: ForeignProcess) -> io::Result<(Pid, Self)> {
        let ended = || io::Error::other("the process has ended");
        let pid = process.alive().ok_or_else(ended)?;
        let watched = vec![(pid, open(pid)?)];
        // Another process could have got the id before that.
        process.alive().ok_or_else(ended)?;
        Ok((pid, Self { process, watched, signal: None }))
    }

    /// Those that have not ended.
    pub(super) fn left(&self) -> Vec<Pid> {
        self.running().map(|(pid, _)| *pid).collect()
    }

    fn running(&self) -> impl Iterator<Item = &(Pid, OwnedFd)> {
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        // A signal can interrupt this.
        let runs = move |pidfd: &OwnedFd| {
            !matches!(poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&now)), Ok(1..))
        };
        self.watched.iter().filter(move |(_, pidfd)| runs(pidfd))
    }

    /// Sends a signal to the process and all that it has started.
    pub(super) fn signal(&mut self, with: Signal) {
        // Its user may not end others, for example what `sudo` has started or replaced.
        let user = self.process.user;
        let is_own = |pid: &Pid| user_of(pid) == Some(user);
        // What they have started since the last signal, too.
        let mut known = self.left();
        for pid in self.left() {
            for pid in descendants(pid.as_raw_nonzero().get().cast_unsigned()) {
                if known.contains(&pid) {
                    continue;
                }
                known.push(pid);
                // Fails if it has just ended. Then another process may get its id.
                let pidfd = open(pid).ok().filter(|_| is_own(&pid));
                self.watched.extend(pidfd.map(|pidfd| (pid, pidfd)));
            }
        }
        for (_, pidfd) in self.running().filter(|(pid, _)| is_own(pid)) {
            // Fails only if it has just ended.
            let _ = send(pidfd, with);
        }
        self.signal = Some(with);
    }

    /// How it has ended, when none of them is left.
    pub(super) fn outcome(&self) -> Option<Outcome> {
        let ended = match self.signal {
            Some(signal) => Outcome::Signaled { signal: signal.as_raw() },
            None => Outcome::Lost { why: UNKNOWN.into() },
        };
        self.running().next().is_none().then_some(ended)
    }

    /// Waits for the end of the first one that is left.
    pub(super) fn poll_fd(&self) -> Option<PollFd<'_>> {
        self.running().next().map(|(_, pidfd)| PollFd::new(pidfd, PollFlags::IN))
    }
}

#[cfg(target_os = "linux")]
fn open(pid: Pid) -> io::Result<OwnedFd> {
    use rustix::process::{PidfdFlags, pidfd_open};
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

#[cfg(target_os = "linux")]
fn send(pidfd: &OwnedFd, signal: Signal) -> io::Result<()> {
    Ok(rustix::process::pidfd_send_signal(pidfd, signal)?)
}

#[cfg(not(target_os = "linux"))]
fn open(_: Pid) -> io::Result<OwnedFd> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn send(_: &OwnedFd, _: Signal) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    /// Before the fix, it went on, because the first process had ended.
    #[test]
    fn what_a_process_starts_to_save_its_work_is_ended_too() {
        // The shell inside starts a program when it is told to end.
        let saves = "trap 'sleep 1002 & echo; wait' TERM; echo; while :; do sleep 0.01; done";
        let mut shell = Command::new("sh");
        let shell = shell.args(["-c", r#"sh -c "$0" & wait"#, saves]);
        let mut shell = shell.stdout(Stdio::piped()).spawn().unwrap();
        let mut output = shell.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();
        let (_, mut adopted) = Adopted::find(ForeignProcess::find(shell.id()).unwrap()).unwrap();
        adopted.signal(Signal::TERM);
        shell.wait().unwrap();
        output.read_exact(&mut [0]).unwrap();
        adopted.signal(Signal::KILL);
        // All that could write to it have ended.
        assert_eq!(output.read(&mut [0]).unwrap(), 0);
    }

    #[test]
    fn a_process_is_ended_with_all_that_it_has_started() {
        let mut shell = Command::new("sh");
        let shell = shell.args(["-c", "trap '' TERM; sleep 1001 & echo; wait"]);
        let mut shell = shell.stdout(Stdio::piped()).spawn().unwrap();
        let mut output = shell.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();
        let process = ForeignProcess::find(shell.id()).unwrap();
        let (_, mut adopted) = Adopted::find(process).unwrap();
        adopted.signal(Signal::TERM);
        assert_eq!((adopted.left().len(), adopted.outcome()), (2, None));
        adopted.signal(Signal::KILL);
        while let Some(left) = adopted.poll_fd() {
            poll(&mut [left], None).unwrap();
        }
        assert_eq!(adopted.outcome(), Some(Outcome::Signaled { signal: 9 }));
        assert_eq!(output.read(&mut [0]).unwrap(), 0);
        shell.wait().unwrap();
        assert!(Adopted::find(process).is_err());
    }
}
