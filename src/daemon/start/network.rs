//! Starts the network of a daemon.

use super::identity::Identity;
use crate::config::Config;
use crate::daemon::mesh::admission::AdmissionPolicy;
use crate::model::limits::RELAYED_MAX;
use crate::net;
use anyhow::{Result, anyhow};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The port on which a daemon listens by default.
const DEFAULT_PORT: u16 = 47_600;

pub(super) fn network(
    config: &Config,
    member: &Identity,
    policy: Arc<AdmissionPolicy>,
) -> Result<(net::Handle, mpsc::Receiver<net::Event>)> {
    let parse = |address: &String| multiaddress("--listen", address);
    net::start_unchecked(net::Config {
        seed: *member.seed,
        mesh: member.mesh,
        listen: config.listen.iter().map(parse).collect::<Result<_>>()?,
        mdns: config.mdns,
        relayed_max: RELAYED_MAX,
        admission: policy,
    })
}

/// Whether a value of `--peer` is the name of a host, with or without a port.
pub(super) fn is_host_name(peer: &str) -> bool {
    let (host, port) = peer.split_once(':').unwrap_or((peer, "1"));
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    host.contains(char::is_alphabetic)
        && host.chars().all(is_allowed)
        && port.parse::<u16>().is_ok()
}

/// The multiaddresses of a value of `--peer`, which may also be `HOST[:PORT]`.
pub(super) fn peer_addresses(peer: &str) -> Result<Vec<String>> {
    if peer.starts_with('/') {
        return multiaddress("--peer", peer).map(|_| vec![peer.to_owned()]);
    }

    let bare = peer.trim_start_matches('[').trim_end_matches(']');
    let sockets = if bare.parse::<IpAddr>().is_ok() || !peer.contains(':') {
        (bare, DEFAULT_PORT).to_socket_addrs()
    } else {
        peer.to_socket_addrs()
    };
    let sockets = sockets.map_err(|error| {
        anyhow!("--peer {peer}: {error}; examples: server, 192.0.2.7, 192.0.2.7:{DEFAULT_PORT}")
    })?;
    let over_tcp =
        |socket: SocketAddr| Multiaddr::from(socket.ip()).with(Protocol::Tcp(socket.port()));
    Ok(sockets.map(over_tcp).map(|address| address.to_string()).collect())
}

pub(super) fn multiaddress(option: &str, address: &str) -> Result<Multiaddr> {
    address.parse().map_err(|_| {
        anyhow!("{option} {address}: not a multiaddress; example: /ip4/192.0.2.7/tcp/47600")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_a_multiaddress_or_a_host_with_an_optional_port() {
        for (peer, expected) in [
            ("192.0.2.7", "/ip4/192.0.2.7/tcp/47600"),
            ("192.0.2.7:9", "/ip4/192.0.2.7/tcp/9"),
            ("::1", "/ip6/::1/tcp/47600"),
            ("[::1]", "/ip6/::1/tcp/47600"),
            ("[::1]:9", "/ip6/::1/tcp/9"),
            ("/ip4/192.0.2.7/udp/9/quic-v1", "/ip4/192.0.2.7/udp/9/quic-v1"),
        ] {
            assert_eq!(peer_addresses(peer).unwrap(), [expected]);
        }
        assert!(peer_addresses("localhost:9").unwrap().contains(&"/ip4/127.0.0.1/tcp/9".into()));
        assert!(["192.0.2.7:x", "/ip4/x"].iter().all(|peer| peer_addresses(peer).is_err()));
    }
}
