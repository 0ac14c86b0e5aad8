//! Finds out whether a port is open to which a user wants to connect, and whether another task has
//! opened it.
//!
//! Tasks share the network of their node. If a port is in use, many servers take the next one, and
//! a user who connects to the port would reach the server of somebody else.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use tokio::net::{TcpSocket, TcpStream};

use super::processes::{all, task_of};

/// Whether a program listens on a TCP port on localhost.
///
/// # Errors
/// [`io::ErrorKind::AddrInUse`] if it belongs to another task than this one.
pub(crate) fn listens(port: u16, task: &str) -> io::Result<bool> {
    let Some(mut sockets) = listeners() else {
        // Not Linux.
        return Ok(std::net::TcpStream::connect(("localhost", port)).is_ok());
    };
    sockets.retain(|_, own_port| *own_port == port);
    if sockets.is_empty() {
        return Ok(false);
    }
    let has_it = |pid: &u32| open_files(*pid).any(|file| sockets.contains_key(&file));
    let owners: Vec<String> = all().into_iter().filter(has_it).filter_map(task_of).collect();
    // It may also belong to a program without a task, such as that of a container of this one.
    match owners.is_empty() || owners.iter().any(|owner| owner == task) {
        true => Ok(true),
        false => Err(io::ErrorKind::AddrInUse.into()),
    }
}

/// Connects to a port on localhost as the owner of a task's private folder, who is the user of the
/// task. Firewalls and servers then treat the connection like one of the task.
pub(crate) async fn connect_as(folder: &fs::Metadata, port: u16) -> io::Result<TcpStream> {
    match as_owner(folder, TcpSocket::new_v4)?.connect((Ipv4Addr::LOCALHOST, port).into()).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            let Ok(socket) = as_owner(folder, TcpSocket::new_v6) else { return Err(error) };
            socket.connect((Ipv6Addr::LOCALHOST, port).into()).await.or(Err(error))
        }
        connected => connected,
    }
}

/// Changes the ids of this thread only, and only those that new files and sockets get.
#[cfg(target_os = "linux")]
fn as_owner<T>(file: &fs::Metadata, act: impl FnOnce() -> T) -> T {
    use std::os::unix::fs::MetadataExt as _;

    use nix::unistd::{setfsgid, setfsuid};

    let gid = setfsgid(file.gid().into());
    let uid = setfsuid(file.uid().into());
    let done = act();
    setfsuid(uid);
    setfsgid(gid);
    done
}

/// Tasks have the user of the daemon.
#[cfg(not(target_os = "linux"))]
fn as_owner<T>(_: &fs::Metadata, act: impl FnOnce() -> T) -> T {
    act()
}

/// The TCP ports on which the processes of a task listen.
pub(crate) fn ports_of(task: &str) -> BTreeSet<u16> {
    let sockets = listeners().unwrap_or_default();
    let own = all().into_iter().filter(|pid| task_of(*pid).is_some_and(|owner| owner == task));
    own.flat_map(open_files).filter_map(|file| sockets.get(&file).copied()).collect()
}

fn open_files(pid: u32) -> impl Iterator<Item = PathBuf> {
    let links = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    links.filter_map(|link| fs::read_link(link.path()).ok())
}

/// The port of each listening socket, by its name in the links of `/proc/PID/fd`. See proc_net(5).
fn listeners() -> Option<BTreeMap<PathBuf, u16>> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let listening = tables.iter().flatten().flat_map(|table| table.lines()).filter_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().take(10).collect();
        let [_, address, _, "0A", .., inode] = fields[..] else { return None };
        let port = u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok()?;
        Some((PathBuf::from(format!("socket:[{inode}]")), port))
    });
    tables.iter().any(Result::is_ok).then(|| listening.collect())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_is_open_while_somebody_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(listens(port, "any").unwrap());
        drop(listener);
        assert!(!listens(port, "any").unwrap());
    }
}
