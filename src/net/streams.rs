//! Opens and accepts the substreams of gpuvine's own protocols.
//!
//! The crate `libp2p-stream` does not work here: it drops an incoming stream if a second one
//! arrives before the first was accepted, as in a burst of submissions. Here incoming streams wait
//! in their connection's queue, and several can be opened at once.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Future as _, Ready, ready};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::Either;
use libp2p::PeerId;
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::{InboundUpgrade, ReadyUpgrade, UpgradeInfo};
use libp2p::core::{Endpoint, Multiaddr};
use libp2p::swarm::handler::{
    ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound,
};
use libp2p::swarm::{
    ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
    NetworkBehaviour, Stream, StreamProtocol, StreamUpgradeError, SubstreamProtocol, THandler,
    THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::CancellationToken;

use super::NetError;
use super::address::is_loopback;
use super::compressed::{Compressed, Level};
use super::connection_stream::ConnectionStream;
use crate::model::limits::{STREAM_TIMEOUT, STREAMS_MAX};
use crate::wire::{API, FILES, LINK, OBSERVED, PRESENCE, TASK, WITH_ZSTD};

/// The protocols that this node accepts.
const SERVED: [StreamProtocol; 8] = [
    StreamProtocol::new(API),
    StreamProtocol::new(FILES),
    StreamProtocol::new(LINK),
    StreamProtocol::new(OBSERVED),
    StreamProtocol::new(PRESENCE),
    StreamProtocol::new(TASK),
    StreamProtocol::new(WITH_ZSTD[0].1),
    StreamProtocol::new(WITH_ZSTD[1].1),
];

/// libp2p's relay keeps each new connection open for 10 seconds, but does not wake it afterwards.
/// Without this timer, an unused one would stay open forever.
const RELAY_IDLE: Duration = Duration::from_secs(11);

/// Receives the opened stream.
type Waiting = oneshot::Sender<Result<ConnectionStream, NetError>>;

/// An event of a connection.
#[derive(Debug)]
pub(super) enum StreamsEvent {
    /// The peer opened a stream.
    Incoming(Incoming),
    /// The peer's packets come from this new address.
    Moved(PeerId, Multiaddr),
}

/// A stream that a peer opened.
#[derive(Debug)]
pub(super) struct Incoming {
    /// The peer.
    pub(super) peer: PeerId,
    /// The protocol.
    pub(super) protocol: StreamProtocol,
    /// The stream.
    pub(super) stream: ConnectionStream,
}

/// A request to open a stream.
#[derive(Debug)]
pub(super) struct Open {
    protocol: StreamProtocol,
    answer: Waiting,
}

/// The streams of all connections.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// The connections, latest last. Each takes requests to open streams.
    connections: Vec<(PeerId, mpsc::Sender<Open>)>,
    events: VecDeque<StreamsEvent>,
}

impl Streams {
    /// Opens a stream on the latest connection to a peer: earlier ones may already be dead. Drops
    /// `answer` if there is no connection.
    pub(super) fn open(&self, peer: PeerId, protocol: &'static str, answer: Waiting) {
        let is_usable = |(to, connection): &&(PeerId, mpsc::Sender<Open>)| {
            *to == peer && !connection.is_closed()
        };
        if let Some((_, connection)) = self.connections.iter().rfind(is_usable) {
            // If this fails, the connection is closing or opens as many streams as it can.
            let _ = connection.try_send(Open { protocol: StreamProtocol::new(protocol), answer });
        }
    }

    fn connect(&mut self, peer: PeerId, address: &Multiaddr) -> Handler {
        let (connection, wanted) = mpsc::channel(STREAMS_MAX);
        self.connections.retain(|(_, connection)| !connection.is_closed());
        self.connections.push((peer, connection));
        Handler {
            over: CancellationToken::new(),
            level: Level::new(is_loopback(address)),
            wanted,
            incoming: VecDeque::new(),
            relay_idle: Box::pin(sleep(RELAY_IDLE)),
        }
    }
}

impl NetworkBehaviour for Streams {
    type ConnectionHandler = Handler;
    type ToSwarm = StreamsEvent;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        address: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.connect(peer, address))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.connect(peer, address))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::AddressChange(change) = event {
            let address = change.new.get_remote_address().clone();
            self.events.push_back(StreamsEvent::Moved(change.peer_id, address));
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        _: ConnectionId,
        (protocol, stream): THandlerOutEvent<Self>,
    ) {
        self.events.push_back(StreamsEvent::Incoming(Incoming { peer, protocol, stream }));
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        match self.events.pop_front() {
            Some(event) => Poll::Ready(ToSwarm::GenerateEvent(event)),
            // No waker needed: a poll always follows the calls that add an event.
            None => Poll::Pending,
        }
    }
}

/// The streams of one connection.
#[derive(Debug)]
pub(super) struct Handler {
    /// Cancelled when the connection ends, which ends its streams.
    over: CancellationToken,
    level: Level,
    /// Streams to open.
    wanted: mpsc::Receiver<Open>,
    /// Streams that the peer opened and the swarm has not accepted yet. The muxer limits their
    /// number.
    incoming: VecDeque<(StreamProtocol, ConnectionStream)>,
    /// See [`RELAY_IDLE`].
    relay_idle: Pin<Box<Sleep>>,
}

impl Handler {
    /// Also returns the protocol within the stream, if that is compressed.
    fn tie(&self, protocol: StreamProtocol, stream: Stream) -> (StreamProtocol, ConnectionStream) {
        let (protocol, stream) = match WITH_ZSTD.iter().find(|(_, name)| protocol == *name) {
            Some((inner, _)) => (
                StreamProtocol::new(inner),
                Either::Right(Box::new(Compressed::new(stream, self.level.clone()))),
            ),
            None => (protocol, Either::Left(stream)),
        };
        (protocol, ConnectionStream::new(stream, &self.over))
    }
}

impl Drop for Handler {
    /// `poll_close` is not called for a connection that broke.
    fn drop(&mut self) {
        self.over.cancel();
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    type ToBehaviour = (StreamProtocol, ConnectionStream);
    type InboundProtocol = Serve;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Open;

    fn listen_protocol(&self) -> SubstreamProtocol<Serve> {
        SubstreamProtocol::new(Serve, ()).with_timeout(STREAM_TIMEOUT)
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Self::OutboundProtocol, Open, Self::ToBehaviour>> {
        if let Some(incoming) = self.incoming.pop_front() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(incoming));
        }
        if let Poll::Ready(Some(open)) = self.wanted.poll_recv(cx) {
            let protocol = SubstreamProtocol::new(ReadyUpgrade::new(open.protocol.clone()), open)
                .with_timeout(STREAM_TIMEOUT);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        let _ = self.relay_idle.as_mut().poll(cx);
        // No waker needed for `incoming`: a poll always follows `on_connection_event`.
        Poll::Pending
    }

    fn poll_close(&mut self, _: &mut Context<'_>) -> Poll<Option<Self::ToBehaviour>> {
        self.over.cancel();
        Poll::Ready(None)
    }

    fn on_behaviour_event(&mut self, never: Infallible) {
        match never {}
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Serve, Self::OutboundProtocol, (), Open>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (protocol, stream),
                ..
            }) => self.incoming.push_back(self.tie(protocol, stream)),
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol,
                info,
            }) => {
                let _ = info.answer.send(Ok(self.tie(info.protocol, protocol).1.opened_here()));
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info, error }) => {
                let error = match error {
                    StreamUpgradeError::Timeout => NetError::Timeout,
                    StreamUpgradeError::NegotiationFailed => NetError::Unsupported,
                    StreamUpgradeError::Io(error) => NetError::Io(error),
                    StreamUpgradeError::Apply(never) => match never {},
                };
                let _ = info.answer.send(Err(error));
            }
            _ => {}
        }
    }
}

/// Accepts all protocols in [`SERVED`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Serve;

impl UpgradeInfo for Serve {
    type Info = StreamProtocol;
    type InfoIter = std::array::IntoIter<StreamProtocol, 8>;

    fn protocol_info(&self) -> Self::InfoIter {
        SERVED.into_iter()
    }
}

impl InboundUpgrade<Stream> for Serve {
    type Output = (StreamProtocol, Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, protocol: StreamProtocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}
