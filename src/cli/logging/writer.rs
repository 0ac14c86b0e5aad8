//! Writes the daemon's log to standard error without blocking the daemon.
//!
//! A write blocks if standard error is a terminal stopped with Ctrl-S or a full pipe. So a separate
//! thread writes, and lines that do not fit in its buffer are dropped and counted.
//! `tracing-appender` does not report the number of dropped lines, and prints to the terminal
//! itself if it cannot finish in time.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::cli::logs::write;
use crate::model::time::Duration;

/// Size of the buffer in bytes.
const WAITING_MAX: usize = 1 << 20;

/// How long the daemon waits at exit until the last lines are written.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// Accepts log lines and never blocks.
#[derive(Clone, Debug, Default)]
pub(super) struct LogWriter(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Notified when lines were added or written.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    lines: Vec<u8>,
    /// Lines dropped since the thread last took the buffer.
    dropped: u64,
    is_writing: bool,
}

/// On drop, waits until the buffer is written, at most [`FLUSH_MAX`].
#[derive(Debug)]
pub(in crate::cli) struct Flush(LogWriter);

impl LogWriter {
    /// Starts the thread that writes.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(super) fn start(to: impl AsFd + Send + 'static) -> io::Result<(Self, Flush)> {
        let writer = Self::default();
        let shared = Arc::clone(&writer.0);
        std::thread::Builder::new().name("log".into()).spawn(move || shared.write_to(&to))?;
        Ok((writer.clone(), Flush(writer)))
    }
}

impl io::Write for LogWriter {
    /// Buffers one event as a whole, or drops it.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.0.queue.lock();
        if queue.lines.len() + line.len() > WAITING_MAX {
            queue.dropped += 1;
        } else {
            queue.lines.extend_from_slice(line);
            self.0.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn write_to(&self, to: &impl AsFd) {
        let mut lines = Vec::new();
        loop {
            let mut queue = self.queue.lock();
            queue.is_writing = false;
            self.changed.notify_all();
            self.changed.wait_while(&mut queue, |queue| queue.lines.is_empty());
            std::mem::swap(&mut lines, &mut queue.lines);
            let dropped = std::mem::take(&mut queue.dropped);
            queue.is_writing = true;
            drop(queue);
            if dropped > 0 {
                let told = format!("gpuvine: {dropped} log lines were dropped: output blocked\n");
                lines.extend_from_slice(told.as_bytes());
            }
            // A closed standard error is not fatal.
            let _ = write(to.as_fd(), &lines);
            lines.clear();
        }
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        let shared = &self.0.0;
        let is_left = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
        shared.changed.wait_while_for(&mut shared.queue.lock(), is_left, FLUSH_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    /// Before the fix, a thread that logged was blocked until somebody read the log.
    #[test]
    fn a_log_that_nobody_reads_holds_up_nobody_and_says_what_is_missing() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let (mut log, flush) = LogWriter::start(pipe).unwrap();
        let line = [b"x".repeat(99), b"\n".to_vec()].concat();
        let sent = 30_000;
        for _ in 0..sent {
            log.write_all(&line).unwrap();
        }
        drop(flush);
        let (mut text, mut piece) = (Vec::new(), vec![0; 64 * 1024]);
        // The writer may say several times how many lines are missing.
        let (came, dropped) = loop {
            let within = Timespec { tv_sec: 60, tv_nsec: 0 };
            let ready = poll(&mut [PollFd::new(&reader, PollFlags::IN)], Some(&within)).unwrap();
            assert_eq!(ready, 1, "lines are missing and the log does not say so");
            let len = reader.read(&mut piece).unwrap();
            text.extend_from_slice(&piece[..len]);
            let whole = String::from_utf8_lossy(&text);
            let told = whole.lines().filter_map(|line| line.strip_prefix("gpuvine: "));
            let told =
                told.filter_map(|told| told.split_once(" log lines")?.0.parse::<usize>().ok());
            let dropped = told.sum::<usize>();
            let came = whole.lines().filter(|line| line.len() + 1 == 100).count();
            if came + dropped == sent && whole.ends_with('\n') {
                break (came, dropped);
            }
        };
        assert!(dropped > 0 && came >= WAITING_MAX / line.len(), "{came} came");
    }

    #[test]
    fn the_last_lines_are_written_before_the_end() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let (mut log, flush) = LogWriter::start(pipe).unwrap();
        log.write_all(b"the last words\n").unwrap();
        drop(flush);
        let mut text = [0; 15];
        rustix::io::ioctl_fionbio(&reader, true).unwrap();
        reader.read_exact(&mut text).unwrap();
        assert_eq!(&text, b"the last words\n");
    }
}
