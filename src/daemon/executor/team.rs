//! How the tasks of a job over several nodes find each other: an address of the first one's node,
//! and a port that this node keeps free for them.

mod firewall;
mod routes;
mod trial;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use if_addrs::IfAddr;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};

pub(crate) use self::routes::{Blocked, Reached, reach_all};
use crate::daemon::mesh::reach::socket_address;
use crate::model::gang::Team;
use crate::model::gang::names_launcher;
use crate::model::task::{TaskId, TaskSpec};

/// Below the ports that Linux gives to outgoing connections by default.
const PORTS: RangeInclusive<u16> = 20_000..=32_000;

/// The ports that this node keeps free, each for the first task of a job. Until the task starts, a
/// socket keeps other programs from taking the port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ports(Arc<Mutex<BTreeMap<TaskId, Port>>>);

#[derive(Debug)]
struct Port {
    number: u16,
    /// Until the task starts.
    kept_by: Option<TcpSocket>,
}

impl Ports {
    /// Finds a port that no program uses and no other job has.
    pub(crate) fn reserve(&self, task: TaskId) -> Option<u16> {
        let mut taken = self.0.lock();
        let (number, socket) = bind_free(&taken, Ipv4Addr::UNSPECIFIED.into())?;
        taken.insert(task, Port { number, kept_by: Some(socket) });
        Some(number)
    }

    /// Listens on a port that a job could get, but none has.
    fn listen(&self, address: IpAddr) -> Option<TcpListener> {
        bind_free(&self.0.lock(), address)?.1.listen(16).ok()
    }

    /// The task starts now and takes its port.
    pub(crate) fn hand_over(&self, task: TaskId) {
        if let Some(port) = self.0.lock().get_mut(&task) {
            port.kept_by = None;
        }
    }

    /// A task from before the daemon's restart has this port.
    pub(crate) fn keep(&self, task: TaskId, port: u16) {
        self.0.lock().insert(task, Port { number: port, kept_by: None });
    }

    /// No process of the task is left.
    pub(crate) fn release(&self, task: TaskId) {
        self.0.lock().remove(&task);
    }
}

fn bind_free(taken: &BTreeMap<TaskId, Port>, address: IpAddr) -> Option<(u16, TcpSocket)> {
    let outgoing = outgoing_ports();
    // Nobody can know it, and take it first to get what the other tasks send.
    let start = rand::random_range(PORTS);
    (start..=*PORTS.end()).chain(*PORTS.start()..start).find_map(|number| {
        if outgoing.contains(&number) || taken.values().any(|other| other.number == number) {
            return None;
        }
        // Without SO_REUSEADDR, nobody else can bind to it.
        let socket =
            if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.ok()?;
        socket.bind((address, number).into()).ok()?;
        Some((number, socket))
    })
}

/// The ports that outgoing connections may get.
fn outgoing_ports() -> RangeInclusive<u16> {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range");
    let range = range.unwrap_or_default();
    let mut ends = range.split_ascii_whitespace().filter_map(|end| end.parse().ok());
    ends.next().unwrap_or(32_768)..=ends.next().unwrap_or(60_999)
}

/// False if the job's user has set `GPUVINE_CHECK_PORTS=0`, because its tasks use no ports, or only
/// some that the firewalls admit.
pub(crate) fn tries_ports(command: &TaskSpec) -> bool {
    let variable = command.env.iter().rfind(|(name, _)| name == b"GPUVINE_CHECK_PORTS");
    variable.is_none_or(|(_, value)| value != b"0")
}

/// Whether a task is known to connect to the other nodes. Another task starts despite a firewall.
pub(crate) fn needs_ports(command: &TaskSpec) -> bool {
    let options = command.options();
    let mut words = command.args.iter().map(|word| String::from_utf8_lossy(word));
    options.has_launcher || options.steps.is_some() || words.any(|word| names_launcher(&word))
}

/// Whether all nodes of a team have an address in an InfiniBand network of this one. NCCL prefers
/// that by itself. Otherwise it would choose different networks on different nodes.
pub(crate) fn has_infiniband(team: &Team) -> bool {
    let own = if_addrs::get_if_addrs().unwrap_or_default();
    own.iter().filter(|it| it.name.starts_with("ib") && it.is_oper_up()).any(|it| match &it.addr {
        IfAddr::V4(own) => {
            team.nodes.iter().all(|node| is_in(&node.addresses, own.ip, own.netmask))
        }
        IfAddr::V6(_) => false,
    })
}

fn is_in(addresses: &[String], network: Ipv4Addr, mask: Ipv4Addr) -> bool {
    let mut listed = addresses.iter().filter_map(|address| socket_address(address));
    listed.any(|it| matches!(it.ip(), IpAddr::V4(ip) if ip & mask == network & mask))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::model::id::{Attempt, JobId};

    fn task(job: u64) -> TaskId {
        TaskId { job: JobId::from_bits(job), attempt: Attempt(1), rank: 0 }
    }

    /// Before the fix, others could take the port before the task did.
    #[test]
    fn a_node_without_an_address_in_the_infiniband_network_is_noticed() {
        let listed = ["/ip4/192.168.1.7/tcp/1", "/ip4/10.9.0.7/tcp/1"].map(str::to_owned);
        let has = |addresses| is_in(addresses, [10, 9, 0, 1].into(), [255, 255, 0, 0].into());
        assert!(has(&listed) && !has(&listed[..1]));
    }

    #[test]
    fn a_port_is_kept_free_until_its_task_starts() {
        let ports = Ports::default();
        let [first, second] = [7, 8].map(|job| ports.reserve(task(job)).unwrap());
        assert!(first != second && PORTS.contains(&first) && PORTS.contains(&second));
        let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, first));
        assert!(listen().is_err());
        ports.hand_over(task(7));
        listen().unwrap();
    }
}
