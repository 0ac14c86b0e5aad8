//! How a supervisor hears whether a command has begun, and why not.
//!
//! The process that prepares a command has one end of a pipe, which the command does not inherit.
//! So when that process has announced the command and the pipe is closed, the command has begun,
//! and no command can deny that.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use rustix::event::{PollFd, PollFlags};
use rustix::io::{FdFlags, fcntl_setfd, ioctl_fionbio};
use rustix::pipe::pipe;
use serde::{Deserialize, Serialize};

use crate::model::platform::Requirements;
use crate::model::task::{Outcome, Unprepared};
use crate::runtime::storage::task_state;

/// Most bytes of an explanation. Writing them does not block.
const TOLD_MAX: usize = 4096;

/// Written just before the command replaces the preparing process.
const BEGINS: &[u8] = b"!";

/// The supervisor's end.
#[derive(Debug)]
pub(in crate::runtime) struct Beginning {
    /// `None` when it is closed.
    pipe: Option<File>,
    /// Open until the process has inherited it.
    far: Option<OwnedFd>,
    /// The same for a pipe with a secret.
    secret: Option<OwnedFd>,
    told: Vec<u8>,
}

/// Why a command does not begin.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) why: String,
    pub(super) unprepared: Unprepared,
    /// Set if the job can never work on this node: what holds for other nodes, too.
    pub(super) unfit: Option<Requirements>,
}

impl Beginning {
    /// For the next process that this one starts. This one must have only one thread: others could
    /// start processes that inherit the pipe, too.
    pub(super) fn new() -> io::Result<Self> {
        let (near, far) = pipe()?;
        fcntl_setfd(&near, FdFlags::CLOEXEC)?;
        ioctl_fionbio(&near, true)?;
        Ok(Self { pipe: Some(near.into()), far: Some(far), secret: None, told: Vec::new() })
    }

    /// The argument that names the pipe in the other process.
    pub(in crate::runtime) fn argument(&self) -> String {
        self.far.as_ref().map_or(-1, |far| far.as_raw_fd()).to_string()
    }

    /// Gives the process a secret that it can read only once. Returns the number of its pipe.
    pub(super) fn pass(&mut self, secret: &[u8]) -> io::Result<i32> {
        let (reader, writer) = pipe()?;
        ioctl_fionbio(&writer, true)?;
        File::from(writer).write_all(secret)?;
        Ok(self.secret.insert(reader).as_raw_fd())
    }

    /// The process was started.
    pub(in crate::runtime) fn inherited(mut self) -> Self {
        (self.far, self.secret) = (None, None);
        self
    }

    /// Whether the command has begun.
    pub(in crate::runtime) fn has_begun(&mut self) -> bool {
        let mut buffer = [0; TOLD_MAX];
        while let Some(pipe) = &mut self.pipe {
            match pipe.read(&mut buffer) {
                Ok(len @ 1..) if self.told.len() + len <= TOLD_MAX => {
                    self.told.extend(&buffer[..len]);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                _ => self.pipe = None,
            }
        }
        self.told == BEGINS
    }

    /// How the task ends if its command has not begun.
    pub(in crate::runtime) fn failure(&mut self) -> Option<Outcome> {
        self.has_begun();
        let Failure { why, unprepared, unfit } = serde_json::from_slice(&self.told).ok()?;
        if let Some(learned) = unfit {
            // A supervisor works in the folder of its task. Without the file, the home tries this
            // node again later.
            let _ = task_state::save(Path::new(task_state::UNFIT), &learned);
        }
        Some(Outcome::unprepared(why, unprepared))
    }

    pub(in crate::runtime) fn poll_fd(&self) -> Option<PollFd<'_>> {
        Some(PollFd::new(self.pipe.as_ref()?, PollFlags::IN))
    }
}

/// The other end, which no process inherits from this one.
pub(super) fn take(argument: &OsStr) -> io::Result<File> {
    let number = argument.to_str().and_then(|number| number.parse::<i32>().ok());
    let number = number.ok_or(ErrorKind::InvalidInput)?;
    let pipe = File::options().append(true).open(format!("/dev/fd/{number}"))?;
    nix::unistd::close(number)?;
    Ok(pipe)
}

/// Says that the command begins when the pipe closes.
pub(super) fn announce(mut pipe: &File) {
    // Fails only if the supervisor is gone.
    let _ = pipe.write_all(BEGINS);
}

/// Says why the command does not begin.
pub(super) fn tell(mut pipe: File, mut failure: Failure) {
    let why: String = failure.why.chars().take(TOLD_MAX / 8).collect();
    why.trim_end().clone_into(&mut failure.why);
    // Fails only if the supervisor is gone.
    let _ = serde_json::to_vec(&failure).map(|told| pipe.write_all(&told));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_pipe_says_that_the_command_has_begun() {
        let mut beginning = Beginning::new().unwrap();
        assert!(!beginning.has_begun());
        let far = take(beginning.argument().as_ref()).unwrap();
        // It was closed there.
        std::mem::forget(beginning.far.take());
        assert!(!beginning.has_begun());
        announce(&far);
        assert!(!beginning.has_begun());
        drop(far);
        assert!(beginning.has_begun());
        assert_eq!(beginning.failure(), None);
    }

    #[test]
    fn a_long_explanation_is_cut() {
        let mut beginning = Beginning::new().unwrap();
        let far = File::from(beginning.far.take().unwrap());
        let why = "\"\u{1}ä".repeat(9_999);
        tell(far, Failure { why, unprepared: Unprepared::Node, unfit: None });
        let outcome = beginning.failure().unwrap();
        assert!(!beginning.has_begun());
        assert!(outcome.node_problem().is_some_and(|why| why.chars().count() == 512));
    }
}
