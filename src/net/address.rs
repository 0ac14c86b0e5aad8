//! Conversions between libp2p's peer ids and node ids, and helpers for addresses.

use std::net::{IpAddr, SocketAddr};

use libp2p::core::ConnectedPoint;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

use crate::model::id::NodeId;

/// The node with this peer id; `None` if its key is not an ed25519 key.
pub(super) fn node_of(peer: &PeerId) -> Option<NodeId> {
    NodeId::from_peer_id_bytes(&peer.to_bytes())
}

/// The peer id of a node.
#[expect(clippy::expect_used, reason = "libp2p accepts all ids of this form")]
pub(super) fn peer_of(node: NodeId) -> PeerId {
    PeerId::from_bytes(&node.to_peer_id_bytes()).expect("a peer id")
}

/// Splits a peer id from the end of an address.
pub(super) fn split_peer(mut address: Multiaddr) -> (Option<PeerId>, Multiaddr) {
    match address.iter().last() {
        Some(Protocol::P2p(peer)) => {
            address.pop();
            (Some(peer), address)
        }
        _ => (None, address),
    }
}

/// Whether a connection with this address goes through a relay.
pub(super) fn is_relayed(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// The address of the other side of a connection, with its relay if there is one.
pub(super) fn remote(point: &ConnectedPoint) -> Multiaddr {
    match point {
        // Here the address of the other side is only its id.
        ConnectedPoint::Listener { local_addr, send_back_addr } if is_relayed(local_addr) => {
            local_addr.iter().chain(send_back_addr.iter()).collect()
        }
        _ => point.get_remote_address().clone(),
    }
}

/// The IP address that an address begins with.
pub(super) fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// The socket of a QUIC address; `None` for other addresses, also for relayed ones.
pub(super) fn quic_socket(address: &Multiaddr) -> Option<SocketAddr> {
    match address.iter().skip(1).collect::<Vec<_>>()[..] {
        [Protocol::Udp(port), Protocol::QuicV1]
        | [Protocol::Udp(port), Protocol::QuicV1, Protocol::P2p(_)] => {
            Some(SocketAddr::new(ip_of(address)?, port))
        }
        _ => None,
    }
}

/// The QUIC address of a socket.
pub(super) fn quic_address(socket: SocketAddr) -> Multiaddr {
    Multiaddr::from(socket.ip()).with(Protocol::Udp(socket.port())).with(Protocol::QuicV1)
}

/// Whether an address is only reachable from the same machine.
pub fn is_loopback(address: &Multiaddr) -> bool {
    match address.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.is_loopback(),
        Some(Protocol::Ip6(ip)) => ip.is_loopback(),
        _ => false,
    }
}

/// Whether an address needs the name of a network interface, which differs between machines.
pub fn is_link_local(address: &Multiaddr) -> bool {
    matches!(address.iter().next(), Some(Protocol::Ip6(ip)) if ip.is_unicast_link_local())
}

/// Whether an address found by multicast is worth dialing: private, but not loopback. This includes
/// container bridges, where a dial fails without harm.
pub(super) fn is_private(address: &Multiaddr) -> bool {
    match address.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.is_private() || ip.is_link_local(),
        Some(Protocol::Ip6(ip)) => ip.is_unique_local() || ip.is_unicast_link_local(),
        _ => false,
    }
}
