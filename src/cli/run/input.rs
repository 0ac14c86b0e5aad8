//! Reads standard input for a task and sends it, only as fast as the task consumes it.

use std::io::{self, IsTerminal as _, Read as _};
use std::os::fd::AsFd as _;

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::getpgrp;
use rustix::termios::{tcgetattr, tcgetpgrp};
use tokio::io::WriteHalf;
use tokio::sync::{mpsc, watch};

use crate::api::attach::{self, Frame};
use crate::api::client::Attached;
use crate::core::jobs::input::{InputWindow, Limits};

/// Size of the read buffer in bytes.
const READ_MAX: usize = 32 * 1024;

/// Pieces buffered in the channel.
const PIECES_MAX: usize = 2;

/// How often a process in the background checks whether it is in the foreground again. The shell
/// sends a signal (SIGCONT) only to stopped processes.
const FOREGROUND_EVERY: Timespec = Timespec { tv_sec: 0, tv_nsec: 250_000_000 };

/// Standard input, and the part of it that the task has not read yet.
pub(super) struct Input {
    pub(super) window: InputWindow,
    source: Option<mpsc::Receiver<Bytes>>,
}

impl Input {
    pub(super) fn new(limits: Limits, source: Option<mpsc::Receiver<Bytes>>) -> Self {
        let mut window = InputWindow::new(limits);
        if source.is_none() {
            window.end();
        }
        Self { window, source }
    }

    /// Whether the task misses nothing if its input ends here. Nobody has typed what comes next.
    pub(super) fn is_whole(&self) -> bool {
        self.window.is_over() || io::stdin().is_terminal()
    }

    /// Reads more. Waits forever while the window is full or after the end. Cancel safe.
    pub(super) async fn more(&mut self) {
        let Some(source) = self.source.as_mut().filter(|_| self.window.wants_more()) else {
            return std::future::pending().await;
        };
        match source.recv().await {
            Some(bytes) => self.window.push(&bytes),
            None => self.window.end(),
        }
    }
}

/// Reads standard input on a separate thread, because a read from a terminal cannot be interrupted.
/// Starts no thread if the input is empty, as it often is in scripts.
pub(in crate::cli) fn stdin() -> mpsc::Receiver<Bytes> {
    if is_over() { mpsc::channel(1).1 } else { read_all(false) }
}

/// Reads all keys of a terminal. Ctrl-D does not end them: before the terminal is in raw mode, it
/// would.
pub(in crate::cli) fn keys() -> mpsc::Receiver<Bytes> {
    read_all(true)
}

/// Returns false when nobody takes the input any more. The next keys may then answer a question.
fn wait_for_keys(send: &mpsc::Sender<Bytes>) -> bool {
    let input = io::stdin();
    while poll(&mut [PollFd::new(&input, PollFlags::IN)], None) == Err(rustix::io::Errno::INTR) {}
    !send.is_closed()
}

fn read_all(are_keys: bool) -> mpsc::Receiver<Bytes> {
    let (send, receive) = mpsc::channel(PIECES_MAX);
    std::thread::spawn(move || {
        let mut buffer = vec![0; READ_MAX];
        let is_terminal = io::stdin().is_terminal();
        loop {
            if is_terminal && !wait_for_keys(&send) {
                return;
            }
            let bytes = match read(&mut buffer, is_terminal) {
                Some(bytes) => bytes,
                // Fails if the terminal is gone.
                None if are_keys && tcgetattr(io::stdin()).is_ok() => Bytes::from_static(b"\x04"),
                None => return,
            };
            if send.blocking_send(bytes).is_err() {
                return;
            }
        }
    });
    receive
}

/// Whether standard input is `/dev/null`, or an empty pipe without a writer.
fn is_over() -> bool {
    use rustix::fs::{FileType, fstat, stat};
    let stdin = io::stdin();
    let is_null = fstat(stdin.as_fd()).is_ok_and(|found| {
        FileType::from_raw_mode(found.st_mode) == FileType::CharacterDevice
            && stat("/dev/null").is_ok_and(|null| null.st_rdev == found.st_rdev)
    });
    let mut fds = [PollFd::from_borrowed_fd(stdin.as_fd(), PollFlags::IN)];
    is_null
        || poll(&mut fds, Some(&Timespec::default()))
            .is_ok_and(|_| fds[0].revents() == PollFlags::HUP)
}

/// The next piece. `None` at the end of the input or after a read error.
fn read(buffer: &mut [u8], is_terminal: bool) -> Option<Bytes> {
    loop {
        if is_terminal {
            wait_for_foreground();
        }
        match io::stdin().lock().read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return None,
            Ok(len) => return Some(Bytes::copy_from_slice(&buffer[..len])),
        }
    }
}

/// Waits until the terminal has input and this process is in the foreground. A process that reads
/// from the terminal in the background is stopped by SIGTTIN.
fn wait_for_foreground() {
    let stdin = io::stdin();
    loop {
        // Wait here, not in the read: the process may be moved to the background meanwhile.
        let _ = poll(&mut [PollFd::from_borrowed_fd(stdin.as_fd(), PollFlags::IN)], None);
        // An error means that the terminal is closed or belongs to another session: reading it
        // does not stop the process.
        if tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != getpgrp()) {
            let _ = poll(&mut [], Some(&FOREGROUND_EVERY));
        } else {
            return;
        }
    }
}

/// Sends input, starting at the first byte that the task has not read.
pub(super) async fn send(
    input: &mut Input,
    mut taken: watch::Receiver<u64>,
    writer: &mut WriteHalf<Attached>,
) -> io::Result<()> {
    let (mut at, mut ended) = (input.window.taken(), false);
    loop {
        while let Some(bytes) = input.window.next(at) {
            at += bytes.len() as u64;
            attach::write(writer, &Frame::Stdin(bytes)).await?;
        }
        if input.window.ends_at(at) && !std::mem::replace(&mut ended, true) {
            attach::write(writer, &Frame::StdinEof).await?;
        }
        tokio::select! {
            () = input.more() => {}
            Ok(()) = taken.changed() => input.window.take(*taken.borrow_and_update()),
        }
    }
}
