//! A QUIC connection and its streams, as libp2p's swarm uses them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{AsyncRead, AsyncWrite, FutureExt as _};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent};
use libp2p::{PeerId, tls};
use quinn::rustls::pki_types::CertificateDer;
use quinn::{ConnectionError, RecvStream, SendStream};

use crate::model::limits::{QUIC_WINDOW, STREAMS_MAX};
use crate::net::address::quic_address;
use crate::net::unadmitted::Unadmitted;

/// How long the handshake of TLS may take.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Finishes the handshake. Returns who is on the other side.
pub(super) async fn establish(connecting: quinn::Connecting) -> io::Result<(PeerId, Unadmitted)> {
    let connection = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await;
    let connection =
        connection.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no answer"))??;
    let peer = peer(&connection).ok_or(io::ErrorKind::InvalidData)?;
    let muxer = StreamMuxerBox::new(Connection {
        remote: connection.remote_address(),
        connection: connection.clone(),
        accepting: None,
        opening: None,
    });
    let widen = Box::new(move || {
        connection.set_receive_window(QUIC_WINDOW.into());
        connection.set_max_concurrent_bi_streams((STREAMS_MAX as u32).into());
    });
    Ok((peer, Unadmitted { muxer, widen }))
}

fn peer(connection: &quinn::Connection) -> Option<PeerId> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    Some(tls::certificate::parse(chain.first()?).ok()?.peer_id())
}

type NextStream = BoxFuture<'static, Result<(SendStream, RecvStream), ConnectionError>>;

struct Connection {
    connection: quinn::Connection,
    /// The address of the other side, as the swarm knows it.
    remote: SocketAddr,
    accepting: Option<NextStream>,
    opening: Option<NextStream>,
}

fn poll_stream(
    next: &mut Option<NextStream>,
    begin: impl FnOnce() -> NextStream,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Stream>> {
    let halves = ready!(next.get_or_insert_with(begin).poll_unpin(cx));
    *next = None;
    let (send, receive) = halves?;
    Poll::Ready(Ok(Stream { send, receive }))
}

impl StreamMuxer for Connection {
    type Substream = Stream;
    type Error = io::Error;

    fn poll_inbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Stream>> {
        let Self { connection, accepting, .. } = self.get_mut();
        let accept = || {
            let connection = connection.clone();
            async move { connection.accept_bi().await }.boxed()
        };
        poll_stream(accepting, accept, cx)
    }

    fn poll_outbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Stream>> {
        let Self { connection, opening, .. } = self.get_mut();
        let open = || {
            let connection = connection.clone();
            async move { connection.open_bi().await }.boxed()
        };
        poll_stream(opening, open, cx)
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.close(0_u8.into(), &[]);
        Poll::Ready(Ok(()))
    }

    /// quinn wakes nobody for a new address, so it is reported with the next stream at the latest.
    fn poll(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        let remote = self.connection.remote_address();
        if std::mem::replace(&mut self.remote, remote) == remote {
            return Poll::Pending;
        }
        Poll::Ready(Ok(StreamMuxerEvent::AddressChange(quic_address(remote))))
    }
}

struct Stream {
    send: SendStream,
    receive: RecvStream,
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        AsyncRead::poll_read(Pin::new(&mut self.receive), cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), cx, bytes)
    }

    /// quinn sends without being asked.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Fails only if the stream is closed already.
        let _ = self.send.finish();
        Poll::Ready(Ok(()))
    }
}
