//! Buffers a TCP connection, to make fewer and larger writes and reads.
//!
//! yamux writes the header and body of each frame separately and flushes after each frame, and TLS
//! reads 4 KiB at a time. Each of these costs a TLS record or a system call, and wakes up the other
//! side. This module buffers writes until yamux has nothing more to write. yamux reads only after
//! it has written all its frames, so the flush is delayed until the next read. What a task sends
//! together (a control message, data, the end of a stream) then travels together.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::io::{BufReader, BufWriter};
use futures::{AsyncRead, AsyncWrite, FutureExt as _, TryFutureExt as _};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use libp2p::{PeerId, tls};
use tokio::time::Instant;

use super::tls::Tls;

/// Most bytes that are buffered before they are written: four of yamux's largest frames.
const GATHERED_MAX: usize = 4 * (12 + 16 * 1024);

/// A line is slow for some time after a write has waited so long. One frame is then buffered at
/// most, so that a keystroke or a heartbeat passes the rest of a file: yamux lets streams take
/// turns.
const SLOW_WAIT: Duration = Duration::from_millis(10);
const SLOW_FOR: Duration = Duration::from_millis(250);
const SLOW_GATHERED_MAX: usize = GATHERED_MAX / 8;
/// Most bytes that are read at once.
const READ_AHEAD: usize = 32 * 1024;

/// Buffers reads; used below TLS.
pub(super) fn reading<S: AsyncRead>(stream: S) -> BufReader<S> {
    BufReader::with_capacity(READ_AHEAD, stream)
}

/// TLS with buffered writes.
#[derive(Clone)]
pub(super) struct GatheredTls(pub(super) Tls);

impl UpgradeInfo for GatheredTls {
    type Info = &'static str;
    type InfoIter = std::iter::Once<&'static str>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once("/tls/1.0.0")
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C>
    for GatheredTls
{
    type Output = (PeerId, Gathered<tls::TlsStream<C>>);
    type Error = tls::UpgradeError;
    type Future = BoxFuture<'static, Result<Self::Output, Self::Error>>;

    fn upgrade_inbound(self, socket: C, _: &'static str) -> Self::Future {
        let accepted = self.0.accept(socket);
        accepted.map_ok(|(peer, stream)| (peer, Gathered::new(stream))).boxed()
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C>
    for GatheredTls
{
    type Output = (PeerId, Gathered<tls::TlsStream<C>>);
    type Error = tls::UpgradeError;
    type Future = BoxFuture<'static, Result<Self::Output, Self::Error>>;

    fn upgrade_outbound(self, socket: C, _: &'static str) -> Self::Future {
        let connected = self.0.connect(socket);
        connected.map_ok(|(peer, stream)| (peer, Gathered::new(stream))).boxed()
    }
}

/// The buffered stream. Only works for a task that always reads after it has written everything.
pub(super) struct Gathered<S> {
    stream: BufWriter<S>,
    /// Bytes that may be unflushed, here or in the inner stream.
    unflushed: usize,
    waits_since: Option<Instant>,
    slow_until: Option<Instant>,
}

impl<S: AsyncWrite> Gathered<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream: BufWriter::with_capacity(GATHERED_MAX, stream),
            unflushed: 0,
            waits_since: None,
            slow_until: None,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let now = Instant::now();
        let since = *self.waits_since.get_or_insert(now);
        if self.unflushed >= SLOW_GATHERED_MAX && self.slow_until > Some(now) {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = 0;
        }
        let len = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        (self.unflushed, self.waits_since) = (self.unflushed + len, None);
        if now - since >= SLOW_WAIT {
            self.slow_until = Some(now + SLOW_FOR);
        }
        Poll::Ready(Ok(len))
    }

    /// Does nothing: the next read flushes.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        // If the data cannot be flushed yet, the task is woken when it can; continue reading
        // meanwhile.
        if self.unflushed > 0 && Pin::new(&mut self.stream).poll_flush(cx)?.is_ready() {
            self.unflushed = 0;
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests;
