//! Reads the output pipes of a task and writes the output files. Does not block.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::ioctl_fionbio;

use super::WRITE_MAX;
use super::unsaved::Unsaved;
use crate::model::stream::Output;
use crate::runtime::storage::output::OutputWriter;
use crate::runtime::storage::output::order::OrderWriter;

/// Size of an output pipe in bytes. A task can write this much without waiting.
#[cfg(target_os = "linux")]
const PIPE_SIZE: usize = 256 * 1024;

/// Reads of one output before it is the other's turn.
const READS_MAX: usize = 16;

/// Copies one output of the task to its file.
pub(super) struct Drain {
    /// Both ends of the command's pipe. The writing end stays open here, so that the end of a
    /// command wakes the supervisor only once.
    pipe: Option<(OwnedFd, OwnedFd)>,
    output: Output,
    writer: OutputWriter,
    /// Both outputs share this.
    order: Arc<Mutex<OrderWriter>>,
    pub(super) unsaved: Unsaved,
    buffer: Vec<u8>,
}

impl Drain {
    /// Creates the files of both outputs, in the current folder. `max` is how many bytes are kept.
    pub(super) fn both(max: u64) -> io::Result<[Self; 2]> {
        let order = Arc::new(Mutex::new(OrderWriter::new(Path::new("."), max)));
        let [stdout, stderr] = Output::ALL.map(|it| Self::new(it, max, Arc::clone(&order)));
        Ok([stdout?, stderr?])
    }

    fn new(output: Output, max: u64, order: Arc<Mutex<OrderWriter>>) -> io::Result<Self> {
        let writer = OutputWriter::create(Path::new("."), output, max)?;
        let unsaved = Unsaved::new(output);
        Ok(Self { pipe: None, output, writer, order, unsaved, buffer: vec![0; WRITE_MAX] })
    }

    /// Returns the writing end of the pipe, for the next command. All processes of the one before
    /// have ended.
    pub(super) fn connect(&mut self) -> io::Result<OwnedFd> {
        if let Some((_, write)) = &self.pipe {
            // The command before may have set flags, which belong to the pipe.
            fcntl_setfl(write, OFlags::empty())?;
            return write.try_clone();
        }
        let (read, write) = io::pipe()?;
        let (read, write) = (OwnedFd::from(read), OwnedFd::from(write));
        ioctl_fionbio(&read, true)?;
        // The default size works too, but more slowly.
        #[cfg(target_os = "linux")]
        let _ = rustix::pipe::fcntl_setpipe_size(&read, PIPE_SIZE);
        let of_command = write.try_clone()?;
        self.pipe = Some((read, write));
        Ok(of_command)
    }

    /// Adds a message of the supervisor.
    pub(super) fn append(&mut self, message: &str) {
        let offset = self.writer.total();
        self.order.lock().note(self.output, message.len());
        if !self.writer.append(message.as_bytes()) {
            self.unsaved.push(offset, message.as_bytes());
        }
    }

    /// Reads the available output, unless the task has to wait for a reader.
    pub(super) fn read(&mut self) {
        for _ in 0..READS_MAX {
            if self.unsaved.is_full() || !self.read_piece() {
                return;
            }
        }
    }

    /// Reads the rest after all processes of the command have ended.
    pub(super) fn read_rest(&mut self) {
        for _ in 0..READS_MAX {
            if !self.read_piece() {
                return;
            }
        }
    }

    /// Reads one piece. Returns false if nothing is available.
    fn read_piece(&mut self) -> bool {
        let Some((pipe, _)) = &self.pipe else { return false };
        match rustix::io::read(pipe, &mut self.buffer[..]) {
            Ok(len) if len > 0 => {
                let (offset, bytes) = (self.writer.total(), &self.buffer[..len]);
                self.order.lock().note(self.output, len);
                if !self.writer.append(bytes) {
                    self.unsaved.push(offset, bytes);
                }
                true
            }
            Err(rustix::io::Errno::INTR) => true,
            Err(rustix::io::Errno::AGAIN) => false,
            _ => {
                self.pipe = None;
                false
            }
        }
    }

    /// How much output the daemon may be told about: only what readers can get.
    pub(super) fn known(&self) -> u64 {
        self.unsaved.first().unwrap_or_else(|| self.writer.total())
    }

    pub(super) fn total(&self) -> u64 {
        self.writer.total()
    }

    pub(super) fn poll_fd(&self) -> Option<PollFd<'_>> {
        let (pipe, _) = self.pipe.as_ref().filter(|_| !self.unsaved.is_full())?;
        Some(PollFd::new(pipe, PollFlags::IN))
    }
}
