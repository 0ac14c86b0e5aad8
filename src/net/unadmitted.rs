//! A connection before admission, which can make this node buffer only [`UNADMITTED_BYTES_MAX`].
//!
//! QUIC has flow control for a whole connection (`quic.rs`). Yamux gives every new stream 256 KiB,
//! so this module stops reading from the socket instead. It does not close the connection, because
//! a member that has finished its half of the admission sends at once.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::{Ready, ready};
use futures::{AsyncRead, AsyncWrite, FutureExt as _};
use libp2p::core::muxing::{
    StreamMuxer, StreamMuxerBox, StreamMuxerEvent, StreamMuxerExt as _, SubstreamBox,
};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use libp2p::yamux;
use tokio::sync::oneshot;

use crate::model::limits::{STREAMS_MAX, UNADMITTED_BYTES_MAX};

/// A connection with the limits of a stranger.
pub(super) struct Unadmitted {
    pub(super) muxer: StreamMuxerBox,
    /// Gives the connection the limits of a member.
    pub(super) widen: Box<dyn FnOnce() + Send>,
}

/// libp2p requires this of the result of [`Yamux`].
impl StreamMuxer for Unadmitted {
    type Substream = SubstreamBox;
    type Error = io::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<SubstreamBox>> {
        self.muxer.poll_inbound_unpin(cx)
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<SubstreamBox>> {
        self.muxer.poll_outbound_unpin(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.muxer.poll_close_unpin(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        self.muxer.poll_unpin(cx)
    }
}

/// Sets up yamux with the limits of a stranger.
#[derive(Clone)]
pub(super) struct Yamux;

impl Yamux {
    fn start<C, M>(
        socket: C,
        upgrade: impl FnOnce(yamux::Config, Metered<C>) -> Ready<io::Result<M>>,
    ) -> Ready<io::Result<Unadmitted>>
    where
        M: StreamMuxer<Substream = yamux::Stream, Error = yamux::Error> + Send + 'static,
    {
        let mut settings = yamux::Config::default();
        settings.set_max_num_streams(STREAMS_MAX);
        let (admit, admitted) = oneshot::channel();
        let socket = Metered { socket, left: UNADMITTED_BYTES_MAX, admitted: Some(admitted) };
        let widen = Box::new(move || _ = admit.send(()));
        let muxer = upgrade(settings, socket).into_inner();
        ready(muxer.map(|muxer| Unadmitted { muxer: StreamMuxerBox::new(muxer), widen }))
    }
}

impl UpgradeInfo for Yamux {
    type Info = &'static str;
    type InfoIter = std::iter::Once<&'static str>;

    fn protocol_info(&self) -> Self::InfoIter {
        yamux::Config::default().protocol_info()
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for Yamux {
    type Output = Unadmitted;
    type Error = io::Error;
    type Future = Ready<io::Result<Unadmitted>>;

    fn upgrade_inbound(self, socket: C, name: &'static str) -> Self::Future {
        Self::start(socket, |settings, socket| settings.upgrade_inbound(socket, name))
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for Yamux {
    type Output = Unadmitted;
    type Error = io::Error;
    type Future = Ready<io::Result<Unadmitted>>;

    fn upgrade_outbound(self, socket: C, name: &'static str) -> Self::Future {
        Self::start(socket, |settings, socket| settings.upgrade_outbound(socket, name))
    }
}

/// A socket from which only `left` more bytes are read until it is admitted.
struct Metered<C> {
    socket: C,
    left: usize,
    /// `None` after admission.
    admitted: Option<oneshot::Receiver<()>>,
}

impl<C: AsyncRead + Unpin> AsyncRead for Metered<C> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, left, admitted } = self.get_mut();
        if let Some(Poll::Ready(verdict)) = admitted.as_mut().map(|it| it.poll_unpin(cx)) {
            *admitted = None;
            verdict.map_err(io::Error::other)?;
        }
        if admitted.is_none() {
            return Pin::new(socket).poll_read(cx, buffer);
        }
        if *left == 0 {
            // `admitted` wakes this task.
            return Poll::Pending;
        }
        let most = buffer.len().min(*left);
        let read = ready!(Pin::new(socket).poll_read(cx, &mut buffer[..most]))?;
        *left -= read;
        Poll::Ready(Ok(read))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Metered<C> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_close(cx)
    }
}
