//! Wraps a stream so that it ends when its connection ends.
//!
//! yamux 0.14 does not guarantee that. It wakes the readers of its streams if the connection breaks
//! or the other side closes it, but not if this side closes it: they would wait forever.
//!
//! The wrapper also keeps the last bytes on a stream from getting lost when one side drops it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::Either;
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::compressed::Compressed;
use crate::model::limits::STREAM_TIMEOUT;

/// A stream as its protocol has it.
pub(super) type Stream = Either<libp2p::Stream, Box<Compressed<libp2p::Stream>>>;

/// A stream that ends with its connection. Data that arrived before the end can still be read.
#[derive(Debug)]
pub struct ConnectionStream {
    /// `None` after a read has failed: libp2p panics if a stream is used after its protocol was
    /// refused. A failed write leaves it, because the peer may have sent an answer before it left.
    stream: Option<Stream>,
    reading: ConnectionEnd,
    writing: ConnectionEnd,
    /// Whether the peer may still have to confirm the protocol: this side has opened the stream,
    /// and has not read from it.
    is_unconfirmed: bool,
    /// Its place among the streams that the peer may open. Given back when the stream is dropped.
    place: Option<OwnedSemaphorePermit>,
}

/// The end of the connection. One for each direction, because different tasks may poll them.
#[derive(Debug)]
struct ConnectionEnd(Pin<Box<WaitForCancellationFutureOwned>>);

impl ConnectionStream {
    /// Wraps a stream; `connection` is cancelled when the connection ends.
    pub(super) fn new(stream: Stream, connection: &CancellationToken) -> Self {
        let over = || ConnectionEnd(Box::pin(connection.clone().cancelled_owned()));
        let stream = Some(stream);
        Self { stream, reading: over(), writing: over(), is_unconfirmed: false, place: None }
    }

    /// Marks a stream that this node has opened.
    pub(super) fn opened_here(mut self) -> Self {
        self.is_unconfirmed = true;
        self
    }

    fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        end: fn(&mut Self) -> &mut ConnectionEnd,
        poll: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Some(stream) = &mut self.stream else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let polled = poll(Pin::new(stream), cx);
        end(self).or(polled, cx)
    }

    /// Keeps a place until the stream is dropped.
    pub(super) fn keep(&mut self, place: OwnedSemaphorePermit) {
        self.place = Some(place);
    }
}

impl Drop for ConnectionStream {
    /// Waits in the background until the peer has confirmed the protocol. If the peer cannot write
    /// its confirmation, it discards the stream with all that was sent on it.
    fn drop(&mut self) {
        let Some(mut stream) = self.stream.take().filter(|_| self.is_unconfirmed) else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let confirmed = async move {
            stream.close().await?;
            stream.read(&mut [0]).await
        };
        runtime.spawn(async move { tokio::time::timeout(STREAM_TIMEOUT, confirmed).await });
    }
}

impl ConnectionEnd {
    /// Returns the stream's result, or an error if it is pending and the connection has ended.
    fn or<T>(&mut self, said: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if said.is_pending() && self.0.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        said
    }
}

impl AsyncRead for ConnectionStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let read = self.poll(cx, |it| &mut it.reading, |stream, cx| stream.poll_read(cx, buffer));
        match read {
            Poll::Ready(Ok(_)) => self.is_unconfirmed = false,
            Poll::Ready(Err(_)) => self.stream = None,
            Poll::Pending => {}
        }
        read
    }
}

impl AsyncWrite for ConnectionStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, |it| &mut it.writing, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, |it| &mut it.writing, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, |it| &mut it.writing, |stream, cx| stream.poll_close(cx))
    }
}
