//! Tries whether a daemon can be reached at its TCP addresses.

use std::net::SocketAddr;

use futures::future::select_ok;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::model::time::Duration;
use crate::net::tcp_address;

/// What both ends of a libp2p connection send first. Only an answer with it counts, so that a
/// member learns nothing about other services at the addresses that it names.
const GREETING: &[u8; 20] = b"\x13/multistream/1.0.0\n";

const ADDRESSES_MAX: usize = 16;
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// The socket of a multiaddress with TCP, unless it is that of a relay.
pub(crate) fn socket_address(address: &str) -> Option<SocketAddr> {
    let address: Multiaddr = address.parse().ok()?;
    if address.iter().any(|part| part == Protocol::P2pCircuit) {
        return None;
    }
    tcp_address(&address)
}

/// Whether a daemon answers at one of these multiaddresses.
pub(crate) async fn answers_at(addresses: &[String]) -> bool {
    let sockets = addresses.iter().filter_map(|address| socket_address(address));
    let tries: Vec<_> = sockets.take(ADDRESSES_MAX).map(|it| Box::pin(greet(it))).collect();
    !tries.is_empty() && matches!(timeout(ANSWERS_WITHIN, select_ok(tries)).await, Ok(Ok(_)))
}

async fn greet(address: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(GREETING).await?;
    let mut answer = [0; GREETING.len()];
    stream.read_exact(&mut answer).await?;
    if answer == *GREETING { Ok(()) } else { Err(std::io::ErrorKind::InvalidData.into()) }
}
