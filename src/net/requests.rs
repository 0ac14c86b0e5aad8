//! Charges a peer's unanswered HTTP requests to its budget.
//!
//! The server buffers the head and the body of a request until they are complete: megabytes, on
//! each of a peer's streams. Honest requests are small.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use super::PeerStream;
use crate::wire::stream::FrameRoom;

/// The answer after which a stream carries other bytes than requests.
const UPGRADE: &[u8] = b"HTTP/1.1 101";

/// A stream with requests to the API. Reading fails if its peer has no room left.
pub(crate) struct Requests {
    stream: PeerStream,
    /// `None` after an upgrade.
    room: Option<Arc<dyn FrameRoom>>,
    /// The room of the bytes that were read since the last answer.
    taken: Option<OwnedSemaphorePermit>,
}

impl Requests {
    pub(crate) fn new(stream: PeerStream, room: Arc<dyn FrameRoom>) -> Self {
        Self { stream, room: Some(room), taken: None }
    }
}

impl AsyncRead for Requests {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, room, taken } = self.get_mut();
        let before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(cx, buffer))?;
        let Some(room) = room else { return Poll::Ready(Ok(())) };
        let read = u32::try_from(buffer.filled().len() - before).unwrap_or(u32::MAX);
        let Some(more) = room.take(read) else {
            // A read that fails must not have filled the buffer.
            buffer.set_filled(before);
            return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
        };
        match taken {
            Some(taken) => taken.merge(more),
            None => *taken = Some(more),
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Requests {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.starts_with(UPGRADE) {
            self.room = None;
            self.taken = None;
        } else if !bytes.starts_with(b"HTTP/1.1 100") {
            // Only an interim answer leaves the request in memory.
            self.taken = None;
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
