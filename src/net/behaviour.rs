//! Builds the swarm: transports and protocols.

#![expect(unreachable_code, reason = "libp2p's derive also passes on the events that never occur")]

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use libp2p::core::Transport as _;
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::NetworkBehaviour;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::{Swarm, connection_limits, dcutr, gossipsub, mdns, relay, swarm, tcp};

use super::admission::Admitter;
use super::pending::Pending;
use super::quic::Quic;
use super::streams::Streams;
use super::tls::Tls;
use super::unadmitted::Yamux;
use super::write_buffer::{GatheredTls, reading};
use super::{Config, gossip, tcp_keepalive};
use crate::model::limits::{CONNECT_TIMEOUT, CONNECTIONS_MAX, PER_PEER_MAX, RELAYED_PER_PEER_MAX};

/// The protocols of a node. The limits come first, so that no other sees a refused connection.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    pub(super) limits: connection_limits::Behaviour,
    pub(super) gossip: gossipsub::Behaviour,
    pub(super) mdns: Toggle<mdns::tokio::Behaviour>,
    pub(super) punching: dcutr::Behaviour,
    pub(super) relay: relay::Behaviour,
    pub(super) relay_client: relay::client::Behaviour,
    pub(super) streams: Streams,
}

/// How long a connection without streams stays open. If two nodes dial each other at the same time,
/// the unused connection closes after this.
const IDLE: Duration = Duration::from_secs(20);

/// How long a reservation at a relay and a relayed connection last: as long as their connections.
/// Members may always use a relay, and a task may run for months.
const FOREVER: Duration = Duration::from_hours(24 * 365 * 10);

/// Builds the swarm: TCP, QUIC and relays, all with TLS 1.3, and admission on every connection.
pub(super) fn swarm(
    config: &Config,
    keypair: &Keypair,
    admitter: Admitter,
) -> Result<Swarm<Behaviour>> {
    let tls = Tls::new(keypair).context("TLS cannot be set up")?;
    let peer = keypair.public().to_peer_id();
    let (relayed, relay_client) = relay::client::new(peer);
    let quic = Quic::new(keypair, &config.seed).context("QUIC cannot be set up")?;
    let head_start = quic.head_start.clone();
    let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .map(move |stream, _| {
            stream.0.peer_addr().into_iter().for_each(|to| head_start.on_tcp_connected(to));
            reading(tcp::tokio::TcpStream(tcp_keepalive::limited(stream.0)))
        })
        .or_transport(relayed.map(|stream, _| reading(stream)))
        .upgrade(Version::V1Lazy)
        .authenticate(GatheredTls(tls))
        .multiplex(Yamux);

    let strangers = Arc::clone(&admitter.budgets.strangers);
    let transport = quic
        .or_transport(tcp)
        .map(|either, _| either.into_inner())
        .and_then(move |(peer, muxer), point| admitter.admit(peer, muxer, point));
    let transport = TransportTimeout::new(transport, CONNECT_TIMEOUT).boxed();
    let transport = Pending::new(transport, strangers).boxed();

    let limits = connection_limits::ConnectionLimits::default()
        .with_max_established_per_peer(Some(PER_PEER_MAX))
        .with_max_established(Some(CONNECTIONS_MAX));
    let mdns = config
        .mdns
        .then(|| mdns::tokio::Behaviour::new(mdns::Config::default(), peer))
        .transpose()?;
    let behaviour = Behaviour {
        limits: connection_limits::Behaviour::new(limits),
        gossip: gossip::behaviour(config.mesh).context("gossip cannot be set up")?,
        mdns: mdns.into(),
        punching: dcutr::Behaviour::new(peer),
        relay: relay::Behaviour::new(peer, relaying(config.relayed_max)),
        relay_client,
        streams: Streams::default(),
    };
    let settings = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(IDLE)
        // Saves a round trip for each stream. If the peer does not support the protocol, the error
        // comes later.
        .with_substream_upgrade_protocol_override(Version::V1Lazy);
    let mut swarm = Swarm::new(transport, behaviour, peer, settings);
    // A relay has to say where it can be reached. Here only connected peers use it.
    swarm.add_external_address(Protocol::P2p(peer).into());
    Ok(swarm)
}

/// What this node does for members that cannot reach each other.
fn relaying(max: usize) -> relay::Config {
    relay::Config {
        max_reservations: CONNECTIONS_MAX as usize,
        max_reservations_per_peer: PER_PEER_MAX as usize,
        reservation_duration: FOREVER,
        reservation_rate_limiters: Vec::new(),
        max_circuits: max,
        max_circuits_per_peer: RELAYED_PER_PEER_MAX,
        max_circuit_duration: FOREVER,
        // No limit.
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: Vec::new(),
    }
}
