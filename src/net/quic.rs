//! QUIC as libp2p specifies it, on quinn.
//!
//! It replaces libp2p's own transport, which cannot change the limits of a connection after
//! admission, accepts connections from forged addresses, and loses a connection when a router gives
//! one side a new address.

mod connection;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use if_watch::IfEvent;
use libp2p::core::transport::{DialOpts, ListenerId, TransportEvent};
use libp2p::identity::Keypair;
use libp2p::{Multiaddr, PeerId, Transport, TransportError, tls};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ClientConfig, Endpoint, EndpointConfig, Incoming, ServerConfig, TransportConfig};
use quinn_proto::HashedConnectionIdGenerator;
use rustix::net::{AddressFamily, SocketType, sockopt};

use self::connection::{HANDSHAKE_TIMEOUT, establish};
use super::address::{quic_address, quic_socket};
use super::head_start::HeadStart;
use super::unadmitted::Unadmitted;
use crate::model::limits::{
    CONNECTIONS_MAX, LINK_PROBE, LINK_SILENCE, PUNCHED_PROBE, PUNCHED_SILENCE, QUIC_STREAM_WINDOW,
    UNADMITTED_BYTES_MAX,
};

/// Time between the packets that open this node's router for a peer.
const PUNCH_EVERY: Duration = Duration::from_millis(100);

/// Most first packets that wait for an answer, and most bytes of packets that follow them.
const WAITING_MAX: usize = 2_048;
const WAITING_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Most connections on one socket. This includes closed ones, which quinn keeps for a few seconds.
const OPEN_MAX: usize = 2 * CONNECTIONS_MAX as usize;

type Connecting = BoxFuture<'static, io::Result<(PeerId, Unadmitted)>>;

/// The transport.
pub(super) struct Quic {
    /// What the keys of stateless resets are derived from.
    reset_seed: [u8; 32],
    client: ClientConfig,
    server: ServerConfig,
    /// For connections through a punched hole. Both sides use the shorter of their two timeouts.
    punched: Arc<ServerConfig>,
    listeners: Vec<Listener>,
    /// Sockets for dials that no listener can make.
    dialers: Vec<Endpoint>,
    /// The addresses that are expected to connect through a hole.
    punching: Vec<Weak<SocketAddr>>,
    pub(super) head_start: HeadStart,
}

struct Listener {
    id: ListenerId,
    address: SocketAddr,
    endpoint: Endpoint,
    /// The socket of `endpoint`, for punching holes.
    socket: Arc<UdpSocket>,
    events: BoxStream<'static, TransportEvent<Incoming, io::Error>>,
}

/// Signs stateless resets. It depends only on the node's key and address, so a restarted daemon can
/// tell its peers at once that their connections are gone.
struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        signature.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        (blake3::keyed_hash(&self.0, data) == *signature).then_some(()).ok_or(CryptoError)
    }
}

/// The limits of a new connection: one stream, for admission.
fn limits(probe: Duration, silence: Duration) -> anyhow::Result<Arc<TransportConfig>> {
    let mut limits = TransportConfig::default();
    limits
        .max_concurrent_bidi_streams(1_u8.into())
        .max_concurrent_uni_streams(0_u8.into())
        .datagram_receive_buffer_size(None)
        .receive_window(UNADMITTED_BYTES_MAX.try_into()?)
        .stream_receive_window(QUIC_STREAM_WINDOW.into())
        .keep_alive_interval(Some(probe))
        .max_idle_timeout(Some(silence.try_into()?))
        .allow_spin(false);
    Ok(Arc::new(limits))
}

impl Quic {
    pub(super) fn new(keypair: &Keypair, seed: &[u8; 32]) -> anyhow::Result<Self> {
        let client = QuicClientConfig::try_from(tls::make_client_config(keypair, None)?)?;
        let mut client = ClientConfig::new(Arc::new(client));
        client.transport_config(limits(LINK_PROBE, LINK_SILENCE)?);
        let server = QuicServerConfig::try_from(tls::make_server_config(keypair)?)?;
        let mut server = ServerConfig::with_crypto(Arc::new(server));
        server
            .transport_config(limits(LINK_PROBE, LINK_SILENCE)?)
            .max_incoming(WAITING_MAX)
            .incoming_buffer_size(UNADMITTED_BYTES_MAX as u64)
            .incoming_buffer_size_total(WAITING_BYTES_MAX);
        let mut punched = server.clone();
        punched.transport_config(limits(PUNCHED_PROBE, PUNCHED_SILENCE)?);
        Ok(Self {
            reset_seed: blake3::derive_key("gpuvine QUIC stateless reset", seed),
            client,
            server,
            punched: Arc::new(punched),
            listeners: Vec::new(),
            dialers: Vec::new(),
            punching: Vec::new(),
            head_start: HeadStart::default(),
        })
    }

    fn endpoint(&self, socket: UdpSocket, server: Option<ServerConfig>) -> io::Result<Endpoint> {
        // With one key for all sockets, each would give away the resets of the others
        // (RFC 9000, 21.11).
        let key = blake3::keyed_hash(&self.reset_seed, socket.local_addr()?.to_string().as_bytes());
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(key.as_bytes()).as_bytes();
        let id_key = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
        let mut settings = EndpointConfig::new(Arc::new(ResetKey(key.into())));
        // quinn resets only connections whose ids it recognizes.
        settings.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)));
        settings.supported_versions(vec![1]);
        Endpoint::new(settings, server, socket, Arc::new(quinn::TokioRuntime))
    }

    fn listen(&mut self, id: ListenerId, address: SocketAddr) -> io::Result<()> {
        let socket = bind(address)?;
        let address = socket.local_addr()?;
        let endpoint = self.endpoint(socket.try_clone()?, Some(self.server.clone()))?;
        let incoming = stream::unfold(endpoint.clone(), move |endpoint| async move {
            let upgrade = next_verified(&endpoint).await?;
            let event = TransportEvent::Incoming {
                listener_id: id,
                local_addr: quic_address(address),
                send_back_addr: quic_address(upgrade.remote_address()),
                upgrade,
            };
            Some((event, endpoint))
        });
        let events = stream::select(addresses(id, address)?, incoming).boxed();
        self.listeners.push(Listener { id, address, endpoint, socket: Arc::new(socket), events });
        Ok(())
    }

    /// The listener whose socket can reach an address. Dials use it, so that a router shows all
    /// peers the same port.
    fn listener_for(&self, to: SocketAddr) -> Option<&Listener> {
        self.listeners.iter().find(|listener| {
            let own = listener.address.ip();
            own.is_ipv4() == to.is_ipv4()
                && (own.is_unspecified() || own.is_loopback() == to.ip().is_loopback())
        })
    }

    fn endpoint_for(&mut self, to: SocketAddr) -> io::Result<Endpoint> {
        let fits = |it: &&Endpoint| it.local_addr().is_ok_and(|own| own.is_ipv4() == to.is_ipv4());
        let listener = self.listener_for(to).map(|listener| &listener.endpoint);
        if let Some(endpoint) = listener.or_else(|| self.dialers.iter().find(fits)) {
            return Ok(endpoint.clone());
        }
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let endpoint = self.endpoint(bind((any, 0).into())?, None)?;
        self.dialers.push(endpoint.clone());
        Ok(endpoint)
    }

    fn connect(&mut self, to: SocketAddr) -> io::Result<Connecting> {
        let endpoint = self.endpoint_for(to)?;
        let (client, turn) = (self.client.clone(), self.head_start.wait(to));
        Ok(Box::pin(async move {
            turn.await;
            // TLS needs the name of a server, but libp2p checks only the peer id.
            establish(endpoint.connect_with(client, to, "l").map_err(io::Error::other)?).await
        }))
    }

    /// Opens this node's router for a peer that dials at the same time. The peer's connection
    /// arrives at the listener, so the result is always an error.
    fn punch(&mut self, to: SocketAddr) -> io::Result<Connecting> {
        let listener = self.listener_for(to).ok_or(io::ErrorKind::AddrNotAvailable)?;
        let socket = Arc::clone(&listener.socket);
        let to = Arc::new(to);
        self.punching.retain(|address| address.strong_count() > 0);
        self.punching.push(Arc::downgrade(&to));
        Ok(Box::pin(async move {
            for _ in 0..HANDSHAKE_TIMEOUT.as_millis() / PUNCH_EVERY.as_millis() {
                // The socket does not block, and the next packet replaces a lost one.
                let _ = socket.send_to(&[0], *to);
                tokio::time::sleep(PUNCH_EVERY).await;
            }
            Err(io::ErrorKind::TimedOut.into())
        }))
    }

    /// The handshake begins in the returned future, so the swarm's task does no cryptography.
    fn accept(&self, incoming: Incoming) -> Connecting {
        let from = incoming.remote_address();
        let is_punched = self.punching.iter().filter_map(Weak::upgrade).any(|to| *to == from);
        let punched = is_punched.then(|| Arc::clone(&self.punched));
        let accepted = async move {
            let connecting = match punched {
                Some(settings) => incoming.accept_with(settings),
                None => incoming.accept(),
            };
            establish(connecting?).await
        };
        accepted.boxed()
    }
}

/// The next connection whose sender has shown that it receives packets at its address (RFC 9000,
/// 8.1.2). Forged addresses could take the places of all others.
async fn next_verified(endpoint: &Endpoint) -> Option<Incoming> {
    loop {
        let incoming = endpoint.accept().await?;
        if !incoming.remote_address_validated() {
            // Cannot fail for an address that is not validated.
            let _ = incoming.retry();
        } else if endpoint.open_connections() >= OPEN_MAX {
            incoming.ignore();
        } else {
            return Some(incoming);
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket(family, SocketType::DGRAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    if address.is_ipv6() {
        // Otherwise this socket takes the port from the one for IPv4.
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

/// The addresses of a listener as they come and go.
fn addresses(
    listener_id: ListenerId,
    bound: SocketAddr,
) -> io::Result<BoxStream<'static, TransportEvent<Incoming, io::Error>>> {
    if !bound.ip().is_unspecified() {
        let event = TransportEvent::NewAddress { listener_id, listen_addr: quic_address(bound) };
        return Ok(stream::iter([event]).boxed());
    }
    let at = move |ip: IpAddr| {
        (ip.is_ipv4() == bound.is_ipv4()).then(|| quic_address((ip, bound.port()).into()))
    };
    let event = move |change| match change {
        Ok(IfEvent::Up(net)) => {
            Some(TransportEvent::NewAddress { listener_id, listen_addr: at(net.addr())? })
        }
        Ok(IfEvent::Down(net)) => {
            Some(TransportEvent::AddressExpired { listener_id, listen_addr: at(net.addr())? })
        }
        Err(error) => Some(TransportEvent::ListenerError { listener_id, error }),
    };
    Ok(if_watch::tokio::IfWatcher::new()?.filter_map(move |change| ready(event(change))).boxed())
}

impl Transport for Quic {
    type Output = (PeerId, Unadmitted);
    type Error = io::Error;
    type ListenerUpgrade = Connecting;
    type Dial = Connecting;

    fn listen_on(
        &mut self,
        id: ListenerId,
        at: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        let address = quic_socket(&at).ok_or(TransportError::MultiaddrNotSupported(at))?;
        self.listen(id, address).map_err(TransportError::Other)
    }

    fn remove_listener(&mut self, listener_id: ListenerId) -> bool {
        let Some(listener) = self.listeners.iter_mut().find(|it| it.id == listener_id) else {
            return false;
        };
        listener.endpoint.set_server_config(None);
        let closed = TransportEvent::ListenerClosed { listener_id, reason: Ok(()) };
        listener.events = stream::iter([closed]).boxed();
        true
    }

    fn dial(
        &mut self,
        at: Multiaddr,
        options: DialOpts,
    ) -> Result<Connecting, TransportError<io::Error>> {
        let to = quic_socket(&at).filter(|to| to.port() != 0 && !to.ip().is_unspecified());
        let to = to.ok_or(TransportError::MultiaddrNotSupported(at))?;
        let dial = if options.role.is_dialer() { self.connect(to) } else { self.punch(to) };
        dial.map_err(TransportError::Other)
    }

    /// No waker is kept for new listeners: the swarm's task polls after each command.
    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Connecting, io::Error>> {
        let event = self.listeners.iter_mut().find_map(|it| match it.events.poll_next_unpin(cx) {
            Poll::Ready(event) => event,
            Poll::Pending => None,
        });
        event.map_or(Poll::Pending, |it| Poll::Ready(it.map_upgrade(|new| self.accept(new))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quic(number: u8) -> Quic {
        let keypair = Keypair::ed25519_from_bytes([number; 32]).unwrap();
        Quic::new(&keypair, &[number; 32]).unwrap()
    }

    fn listen(socket: &UdpSocket) -> Endpoint {
        let quic = quic(1);
        quic.endpoint(socket.try_clone().unwrap(), Some(quic.server.clone())).unwrap()
    }

    #[test]
    fn a_restarted_daemon_resets_the_connections_of_the_one_before() {
        let [killed, runtime] = [(); 2].map(|()| tokio::runtime::Runtime::new().unwrap());
        let socket = bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        let first = killed.block_on(async { listen(&socket) });
        let accepted = killed.spawn(async move { first.accept().await.unwrap().await.unwrap() });
        let (connection, _accepted) = runtime.block_on(async {
            let mut quic = quic(2);
            let endpoint = quic.endpoint_for(address).unwrap();
            let connecting = endpoint.connect_with(quic.client.clone(), address, "l").unwrap();
            (connecting.await.unwrap(), accepted.await.unwrap())
        });
        // Without its runtime, the endpoint sends nothing more.
        drop(killed);
        runtime.block_on(async {
            let _second = listen(&socket);
            // An acknowledgement of the handshake may have led to the reset already.
            if let Ok((mut stream, _)) = connection.open_bi().await {
                let _ = stream.write_all(&[0; 500]).await;
            }
            assert_eq!(connection.closed().await, quinn::ConnectionError::Reset);
        });
    }
}
