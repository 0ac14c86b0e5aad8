//! Ports for programs that cannot choose one themselves, or that need the same one after a restart.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use anyhow::{Context as _, Result};

/// Below the ports that Linux gives to other sockets, and below those that gpuvine gives to tasks.
const PORTS: Range<u16> = 12_000..20_000;

/// A free port for TCP and UDP, which no other test on this machine gets until this is dropped.
#[derive(Debug)]
pub struct ReservedPort {
    /// The port.
    pub number: u16,
    /// An abstract socket that is named after the port. All accounts see it, and it leaves no file.
    _lock: UnixDatagram,
}

impl ReservedPort {
    /// Reserves a port.
    pub fn new() -> Result<Self> {
        let table = |name| std::fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
        let sockets = ["tcp", "tcp6", "udp", "udp6"].map(table).concat();
        let reserve = |number| {
            let name = SocketAddr::from_abstract_name(format!("gpuvine-test-port-{number}"));
            Some(Self { number, _lock: UnixDatagram::bind_addr(&name.ok()?).ok()? })
        };
        // A random start: daemons of another mesh may still dial a port that was just freed.
        let first = RandomState::new().hash_one(()) as usize % PORTS.len();
        let ports = PORTS.cycle().skip(first).take(PORTS.len());
        let mut free = ports.filter(|number| !sockets.contains(&format!(":{number:04X} ")));
        free.find_map(reserve).with_context(|| format!("no port in {PORTS:?} is free"))
    }
}

/// The value of `--listen` for an IPv4 address, with TCP and QUIC as by default.
pub fn listen(address: &str, port: u16) -> String {
    format!("/ip4/{address}/tcp/{port},/ip4/{address}/udp/{port}/quic-v1")
}
