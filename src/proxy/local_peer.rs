//! Finds out who has connected to a forwarded port. Every user of the machine can reach localhost,
//! and the port may lead to a notebook that runs what it is sent.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::sync::Semaphore;

use crate::runtime::os::guests::{self, Socket};
use crate::spawn;

/// The tables of TCP sockets, see proc_net(5). Other systems than Linux have none.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// A table that changes while it is read may lack a socket.
const READS_MAX: usize = 3;

/// The programs that may use a port: those of one account, and on Linux those of root. The tasks of
/// other users do not count, although they may run under that account.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Account {
    pub(crate) user: u32,
    /// The supervisor of the task for which the port was opened.
    pub(crate) supervisor: Option<u32>,
}

impl Account {
    pub(crate) fn own() -> Self {
        Self { user: rustix::process::geteuid().as_raw(), supervisor: None }
    }
}

/// Whether the client of a connection is of this account. Also true if the system does not tell.
pub(crate) async fn is_own(stream: &TcpStream) -> bool {
    is_in_tables(Account::own(), stream).await
}

pub(crate) async fn is_of(account: Account, stream: &TcpStream) -> bool {
    match cfg!(target_os = "macos") {
        true => is_listed("/usr/sbin/lsof", account.user, stream).await,
        false => is_in_tables(account, stream).await,
    }
}

/// Whether `lsof` finds the client's socket in a process of this user.
async fn is_listed(lsof: &str, user: u32, stream: &TcpStream) -> bool {
    // Any account can open connections, and must not be able to start a process with each.
    static LOOKUPS: Semaphore = Semaphore::const_new(8);
    let _turn = LOOKUPS.acquire().await;
    let (Ok(client), Ok(server)) = (stream.peer_addr(), stream.local_addr()) else { return false };
    let mut command = Command::new(lsof);
    command.args(["-abnPw", "-Fn", &format!("-u{user}"), &format!("-iTCP:{}", client.port())]);
    let wanted = format!("n{client}->{server}");
    let listed = command.kill_on_drop(true).output().await;
    listed.is_ok_and(|it| String::from_utf8_lossy(&it.stdout).lines().any(|line| line == wanted))
}

async fn is_in_tables(Account { user, supervisor }: Account, stream: &TcpStream) -> bool {
    let (Ok(client), Ok(server)) = (stream.peer_addr(), stream.local_addr()) else { return false };
    match look_up(client, server).await {
        Some(Owner::User { uid: 0, .. }) => true,
        Some(Owner::User { uid, .. }) if uid != user => false,
        Some(Owner::User { uid, .. }) if uid != Account::own().user => true,
        Some(owner @ Owner::User { socket, .. }) => {
            let is_of_guest = spawn::blocking(move || guests::may_hold(socket, supervisor)).await;
            // A guest that has sent its request and closed its socket is not found in that search.
            matches!(is_of_guest, Ok(false)) && look_up(client, server).await == Some(owner)
        }
        Some(Owner::Gone) => false,
        // A client that has reset the connection is in no table either.
        None => stream.peer_addr().is_ok(),
    }
}

/// The owner of the client's end of a connection. `None` if no table has the socket.
async fn look_up(client: SocketAddr, server: SocketAddr) -> Option<Owner> {
    let read_tables = move || {
        let tables = TABLES.iter().cycle().take(READS_MAX * TABLES.len());
        tables.map(fs::read_to_string).find_map(|table| match table {
            Ok(table) => owner(&table, client, server),
            // For example too many open files, which any user can cause.
            Err(error) => (error.kind() != std::io::ErrorKind::NotFound).then_some(Owner::Gone),
        })
    };
    match ask_kernel(client, server) {
        Some(owner) => Some(owner),
        None => spawn::blocking(read_tables).await.unwrap_or(Some(Owner::Gone)),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Owner {
    User {
        uid: u32,
        socket: Socket,
    },
    /// The client has closed its socket, which the table then shows as one of root.
    Gone,
}

impl Owner {
    const fn new(uid: u32, inode: u64, group: Option<u64>) -> Self {
        if inode == 0 { Self::Gone } else { Self::User { uid, socket: Socket { inode, group } } }
    }
}

/// Looks up one socket, see sock_diag(7). Reading a whole table takes milliseconds.
#[cfg(target_os = "linux")]
fn ask_kernel(client: SocketAddr, server: SocketAddr) -> Option<Owner> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

    const BY_FAMILY: [u8; 2] = 20_u16.to_ne_bytes();
    const TCP: u8 = 6;
    const LISTENS: u8 = 10;
    let padded = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let family = if client.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    // `nlmsghdr`, and then `inet_diag_req_v2` for all states, any interface and no cookie.
    let head = [&72_u32.to_ne_bytes()[..], &BY_FAMILY, &1_u16.to_ne_bytes(), &[0; 8]].concat();
    let kind = [family.as_raw() as u8, TCP, 0, 0, 255, 255, 255, 255];
    let ports = [client.port().to_be_bytes(), server.port().to_be_bytes()].concat();
    let request = [&head[..], &kind, &ports, &padded(client), &padded(server), &[0; 4], &[255; 8]];
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))
            .ok()?;
    rustix::io::write(&kernel, &request.concat()).ok()?;
    // `nlmsghdr`, then `inet_diag_msg`, which ends with the user and the inode, then attributes.
    let mut answer = [0; 512];
    let len = rustix::io::read(&kernel, &mut answer).ok()?;
    let (message, attributes) = answer[..len].split_first_chunk::<88>()?;
    let (uid, inode) = message[80..].split_first_chunk()?;
    let inode = u32::from_ne_bytes(inode.try_into().ok()?);
    let owner = Owner::new(u32::from_ne_bytes(*uid), inode.into(), control_group(attributes));
    (message[4..6] == BY_FAMILY && message[17] != LISTENS).then_some(owner)
}

/// Finds `INET_DIAG_CGROUP_ID` among the attributes of a socket. Linux 5.8 has added it.
#[cfg(target_os = "linux")]
fn control_group(mut attributes: &[u8]) -> Option<u64> {
    const CGROUP_ID: [u8; 2] = 21_u16.to_ne_bytes();
    loop {
        let (len, rest) = attributes.split_first_chunk()?;
        let (kind, value) = rest.split_first_chunk()?;
        if *kind == CGROUP_ID {
            return Some(u64::from_ne_bytes(*value.first_chunk()?));
        }
        let len = usize::from(u16::from_ne_bytes(*len)).max(4);
        attributes = attributes.get(len.next_multiple_of(4)..)?;
    }
}

#[cfg(not(target_os = "linux"))]
fn ask_kernel(_: SocketAddr, _: SocketAddr) -> Option<Owner> {
    None
}

/// The owner of the socket at `client` that is connected to `server`.
fn owner(table: &str, client: SocketAddr, server: SocketAddr) -> Option<Owner> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().take(10).collect();
        let [_, from, to, _, _, _, _, uid, _, inode] = fields[..] else { return None };
        let is = |text, wanted: SocketAddr| address(text) == Some((wanted.ip(), wanted.port()));
        if !is(from, client) || !is(to, server) {
            return None;
        }
        let numbers = uid.parse().ok().zip(inode.parse().ok());
        Some(numbers.map_or(Owner::Gone, |(uid, inode)| Owner::new(uid, inode, None)))
    })
}

/// Parses an address, whose groups of four bytes are in the machine's order.
fn address(text: &str) -> Option<(IpAddr, u16)> {
    let (digits, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..digits.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(digits.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn lsof_finds_only_the_open_sockets_of_a_user() {
        if test_support::lacks("lsof") {
            return;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let user = rustix::process::geteuid().as_raw();
        assert!(is_listed("lsof", user, &stream).await);
        assert!(!is_listed("lsof", user + 1, &stream).await);
        drop(client);
        let _ = stream.read(&mut [0]).await;
        assert!(!is_listed("lsof", user, &stream).await);
    }

    /// Otherwise anybody could send a request and close the socket before it is looked up.
    #[tokio::test]
    async fn a_client_that_is_gone_is_not_taken_for_root() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for resets in [false, true] {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(is_own(&stream).await);
            let linger = resets.then_some(std::time::Duration::ZERO);
            rustix::net::sockopt::set_socket_linger(&client, linger).unwrap();
            drop(client);
            let _ = stream.read(&mut [0]).await;
            assert!(!is_own(&stream).await);
        }
    }
}
