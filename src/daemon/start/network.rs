//! Starts the network of a daemon.

use super::identity::Identity;
use crate::config::{Config, DEFAULT_PORT};
use crate::daemon::mesh::admission::AdmissionPolicy;
use crate::model::limits::RELAYED_MAX;
use crate::net;
use anyhow::{Result, anyhow, bail};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::mpsc;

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

/// The multiaddress of a value of `--peer`, which may also be `HOST[:PORT]`. A name is resolved
/// each time that the address is dialled.
pub(super) fn peer_address(peer: &str) -> Result<String> {
    if peer.starts_with('/') {
        return multiaddress("--peer", peer).map(|_| peer.to_owned());
    }

    let as_ip = |host: &str| host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let (host, port) = match peer.rsplit_once(':') {
        Some((host, port)) if as_ip(peer).is_err() => (host, port.parse().ok()),
        _ => (peer, Some(DEFAULT_PORT)),
    };
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    let is_name = host.contains(char::is_alphabetic) && host.chars().all(is_allowed);
    let host = match as_ip(host) {
        Ok(ip) => Some(Protocol::from(ip)),
        Err(_) => is_name.then(|| Protocol::Dns(host.into())),
    };
    let (Some(host), Some(port)) = (host, port) else {
        bail!(
            "--peer {peer}: not an address; examples: server, 192.0.2.7, 192.0.2.7:{DEFAULT_PORT}"
        );
    };
    Ok(Multiaddr::from(host).with(Protocol::Tcp(port)).to_string())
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
            ("gpu1.lab", "/dns/gpu1.lab/tcp/47600"),
            ("localhost:9", "/dns/localhost/tcp/9"),
            ("::1", "/ip6/::1/tcp/47600"),
            ("[::1]", "/ip6/::1/tcp/47600"),
            ("[::1]:9", "/ip6/::1/tcp/9"),
            ("/ip4/192.0.2.7/udp/9/quic-v1", "/ip4/192.0.2.7/udp/9/quic-v1"),
        ] {
            assert_eq!(peer_address(peer).unwrap(), expected);
        }
        for peer in ["192.0.2.7:x", "192.0.2", "/ip4/x", "ada@server", ""] {
            assert!(peer_address(peer).is_err(), "{peer}");
        }
    }
}
