//! Starts the network of a daemon.

use super::identity::Identity;
use crate::config::Config;
use crate::daemon::mesh::admission::AdmissionPolicy;
use crate::model::limits::RELAYED_MAX;
use crate::net;
use anyhow::{Result, anyhow};
use libp2p::Multiaddr;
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

pub(super) fn multiaddress(option: &str, address: &str) -> Result<Multiaddr> {
    address.parse().map_err(|_| {
        anyhow!("{option} {address}: not a multiaddress; example: /ip4/192.0.2.7/tcp/47600")
    })
}
