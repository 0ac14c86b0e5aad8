//! The supervisor's end of the connection to its daemon, with limited buffers. Does not block.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags};
use serde::Serialize;

use super::WRITE_MAX;
use crate::model::time::Duration;
use crate::runtime::os::descriptors;
use crate::runtime::protocol::{MESSAGE_MAX, Start, ToDaemon, ToSupervisor, frame, take};

/// Most bytes queued for a daemon that does not read. Beyond that it is disconnected, and gets the
/// current state when it reconnects.
const UNSENT_MAX: usize = 64 * 1024;

/// Time limit for sending the last messages.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// The connection to a daemon, if there is one.
pub(super) struct Control {
    stream: Option<UnixStream>,
    unsent: Vec<u8>,
    received: Vec<u8>,
    /// The sockets that came with [`ToSupervisor::Enter`], in the order of these messages.
    sockets: VecDeque<OwnedFd>,
}

impl Control {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self {
            stream: Some(stream),
            unsent: Vec::new(),
            received: Vec::new(),
            sockets: VecDeque::new(),
        }
    }

    /// Waits for the next task on a blocking stream, which then becomes non-blocking. `None` if the
    /// daemon is gone.
    pub(super) fn next_start(&mut self, pid: u32) -> io::Result<Option<Box<Start>>> {
        // The daemon sent other messages before it knew that the last task had ended.
        while let Some(message) = self.receive() {
            if message == ToSupervisor::Identify {
                self.send(&ToDaemon::Process(pid));
            }
            if let (ToSupervisor::Start(start), Some(stream)) = (message, &self.stream) {
                stream.set_nonblocking(true)?;
                // Their task has ended.
                self.sockets.clear();
                return Ok(Some(start));
            }
        }
        Ok(None)
    }

    /// Whether there is no daemon.
    pub(super) fn is_lost(&self) -> bool {
        self.stream.is_none()
    }

    /// Whether everything was sent.
    pub(super) fn is_idle(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Sends a message, now or when there is room.
    pub(super) fn send(&mut self, message: &impl Serialize) {
        if self.stream.is_none() {
            return;
        }
        self.unsent.extend(frame(message));
        self.write();
        if self.unsent.len() > UNSENT_MAX {
            self.lose();
        }
    }

    /// Queues a message for [`Self::finish`], without a limit.
    pub(super) fn send_last(&mut self, message: &impl Serialize) {
        self.unsent.extend(frame(message));
    }

    /// Sends as much as there is room for.
    pub(super) fn write(&mut self) {
        while let (Some(stream), false) = (&mut self.stream, self.unsent.is_empty()) {
            match stream.write(&self.unsent) {
                Ok(len) => {
                    self.unsent.drain(..len);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.lose(),
            }
        }
    }

    /// The next message, if one has arrived.
    pub(super) fn receive(&mut self) -> Option<ToSupervisor> {
        let mut buffer = [0; 16 * 1024];
        loop {
            match take(&mut self.received) {
                Ok(Some(message)) => return Some(message),
                Ok(None) if self.received.len() <= MESSAGE_MAX + 4 => {}
                _ => self.lose(),
            }
            let stream = self.stream.as_mut()?;
            match descriptors::receive(stream, &mut buffer) {
                Ok((0, _)) => self.lose(),
                Ok((len, socket)) => {
                    self.received.extend_from_slice(&buffer[..len]);
                    self.sockets.extend(socket);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.lose(),
            }
        }
    }

    /// The socket of the [`ToSupervisor::Enter`] that was just received.
    pub(super) fn take_socket(&mut self) -> Option<OwnedFd> {
        self.sockets.pop_front()
    }

    /// Drops the connection. The task continues, and another daemon may connect.
    pub(super) fn lose(&mut self) {
        self.stream = None;
        self.unsent.clear();
        self.received.clear();
        self.sockets.clear();
    }

    /// Sends everything that is queued. The stream is blocking from then on.
    pub(super) fn finish(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        let sent = stream
            .set_nonblocking(false)
            .and_then(|()| stream.set_write_timeout(Some(FINISH_TIMEOUT)))
            .and_then(|()| stream.write_all(&self.unsent));
        self.unsent.clear();
        // The last task may have been sent megabytes, and the next one may come much later.
        self.received.shrink_to(WRITE_MAX);
        if sent.is_err() {
            // The files contain everything that could not be sent.
            self.lose();
        }
    }

    pub(super) fn poll_fd(&self) -> Option<PollFd<'_>> {
        let out = if self.unsent.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
        Some(PollFd::new(self.stream.as_ref()?, PollFlags::IN | out))
    }
}
