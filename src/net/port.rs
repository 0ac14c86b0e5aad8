//! Opens the daemon's ports, and checks whether another program already uses one.
//!
//! libp2p sets `SO_REUSEPORT` on its TCP sockets. Without this check, two daemons could start on
//! one port, and each would get some of the other's connections.

use std::net::{IpAddr, SocketAddr};

use libp2p::multiaddr::Protocol;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Multiaddr, Swarm};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, bind, listen, socket, sockopt};

/// Listens on the addresses. Fails only if none of them works.
pub(super) fn listen_on_all(
    swarm: &mut Swarm<impl NetworkBehaviour>,
    addresses: Vec<Multiaddr>,
) -> anyhow::Result<()> {
    let mut failed = None;
    let mut listens = false;
    for address in addresses {
        match swarm.listen_on(address.clone()) {
            Ok(_) => listens = true,
            Err(error) => {
                let error = anyhow::Error::new(error).root_cause().to_string();
                // Normal on a machine without IPv6.
                tracing::warn!(%address, %error, "cannot listen on an address");
                failed = Some((address, error));
            }
        }
    }
    if let (false, Some((address, error))) = (listens, failed) {
        anyhow::bail!("cannot listen on {address}: {error}");
    }
    Ok(())
}

/// Whether another program listens on a TCP address. `false` if that cannot be determined.
pub(crate) fn is_taken(address: &Multiaddr) -> bool {
    tcp(address).is_some_and(|address| probe(address) == Err(Errno::ADDRINUSE))
}

/// The socket address of a TCP multiaddress with a fixed port.
pub(crate) fn tcp(address: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = address.iter();
    let ip = match parts.next()? {
        Protocol::Ip4(ip) => IpAddr::V4(ip),
        Protocol::Ip6(ip) => IpAddr::V6(ip),
        _ => return None,
    };
    match parts.next()? {
        Protocol::Tcp(port) if port != 0 => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

/// Listens on the address for a moment, without `SO_REUSEPORT`.
fn probe(address: SocketAddr) -> Result<(), Errno> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let socket = socket(family, SocketType::STREAM, None)?;
    // Ignore old connections in TIME_WAIT.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    bind(&socket, &address)?;
    listen(&socket, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_taken_while_somebody_listens() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = other.local_addr().unwrap().port();
        let address = |protocol: &str| format!("/ip4/127.0.0.1/{protocol}/{port}").parse().unwrap();
        assert!(is_taken(&address("tcp")));
        assert!(!is_taken(&address("udp")));
        assert!(!is_taken(&"/ip4/127.0.0.1/tcp/0".parse().unwrap()));
        assert!(!is_taken(&"/dns/localhost/tcp/1".parse().unwrap()));
        drop(other);
        assert!(!is_taken(&address("tcp")));
    }
}
