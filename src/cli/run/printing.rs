//! Prints a task's output without blocking `gpuvine run` if the reader is slow.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::output_files::OutputFile;
use crate::cli::logs;
use crate::model::stream::Output;
use crate::spawn;

/// Where a piece of output goes.
#[derive(Debug)]
pub(super) enum Target {
    /// The standard output or standard error of this program.
    Standard(Output),
    /// A file of `--output` or `--error`.
    File(Arc<OutputFile>),
}

/// Room for several pieces in a pipe after this program, so that its reader works meanwhile.
#[cfg(target_os = "linux")]
const PIPE_SIZE: usize = 256 * 1024;

/// Prints on another thread: a write can block for ever, and Ctrl-C must still work.
#[derive(Debug)]
pub(super) struct Printing {
    current: Option<spawn::Blocking<io::Result<()>>>,
    next: Option<(Target, Bytes)>,
}

impl Printing {
    pub(super) fn new() -> Self {
        // Fails if this is no pipe. The default size works too, but more slowly.
        #[cfg(target_os = "linux")]
        let _ = rustix::pipe::fcntl_setpipe_size(rustix::stdio::stdout(), PIPE_SIZE);
        Self { current: None, next: None }
    }

    /// Queues a piece. Wait for [`Self::next`] before queueing another one.
    pub(super) fn push(&mut self, target: Target, bytes: Bytes) {
        debug_assert!(self.next.is_none(), "one piece at a time");
        self.next = Some((target, bytes));
    }

    /// Whether a piece is queued. `gpuvine run` then stops reading from the daemon.
    pub(super) fn is_full(&self) -> bool {
        self.next.is_some()
    }

    /// Waits until the current piece is printed, and starts with the queued one. Returns true if
    /// there is none: everything is printed. Cancel safe.
    ///
    /// # Errors
    /// If a write failed. [`io::ErrorKind::BrokenPipe`]: the reader closed standard output.
    pub(super) async fn next(&mut self) -> io::Result<bool> {
        if let Some(current) = &mut self.current {
            let printed = current.await;
            self.current = None;
            printed??;
        }
        let next = self.next.take();
        self.current = next.map(|(target, bytes)| spawn::blocking(move || print(&target, &bytes)));
        Ok(self.current.is_none())
    }
}

fn print(target: &Target, bytes: &[u8]) -> io::Result<()> {
    let is_closed = match target {
        Target::File(file) => file.write(bytes)?,
        Target::Standard(output) => logs::print(*output, bytes)?,
    };
    if is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
}
