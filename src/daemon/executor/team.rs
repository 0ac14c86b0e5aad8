//! How the tasks of a job over several nodes find each other: an address of the first one's node,
//! and a port that this node keeps free for them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::{ready, try_join_all};
use futures::stream::FuturesUnordered;
use if_addrs::IfAddr;
use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::daemon::mesh::reach::socket_address;
use crate::model::gang::{Team, TeamNode};
use crate::model::grant::Refusal;
use crate::model::order::Order as _;
use crate::model::task::TaskId;
use crate::model::time::Duration;

/// Below the ports that Linux gives to outgoing connections by default.
const PORTS: RangeInclusive<u16> = 20_000..=32_000;

/// How long connecting to another node may take.
const REACHED_WITHIN: Duration = Duration::from_secs(5);

/// How long to wait for further addresses of a node after the first one has answered.
const ALL_REACHED_WITHIN: Duration = Duration::from_millis(100);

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
        let outgoing = outgoing_ports();
        // Nobody can know it, and take it first to get what the other tasks send.
        let start = rand::random_range(PORTS);
        let port = (start..=*PORTS.end()).chain(*PORTS.start()..start).find_map(|number| {
            if outgoing.contains(&number) || taken.values().any(|other| other.number == number) {
                return None;
            }
            // Without SO_REUSEADDR, nobody else can bind to it.
            let socket = TcpSocket::new_v4().ok()?;
            socket.bind((Ipv4Addr::UNSPECIFIED, number).into()).ok()?;
            Some(Port { number, kept_by: Some(socket) })
        })?;
        let number = port.number;
        taken.insert(task, port);
        Some(number)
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

/// The ports that outgoing connections may get.
fn outgoing_ports() -> RangeInclusive<u16> {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range");
    let range = range.unwrap_or_default();
    let mut ends = range.split_ascii_whitespace().filter_map(|end| end.parse().ok());
    ends.next().unwrap_or(32_768)..=ends.next().unwrap_or(60_999)
}

/// How a node reaches the others of a team.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Reached {
    /// An address of each node, by rank.
    pub(crate) addresses: Vec<IpAddr>,
    /// All addresses of the first node that this one can use, the best first.
    pub(crate) first: Vec<IpAddr>,
    /// The network interface through which this node reaches the others.
    pub(crate) interface: Option<String>,
}

/// Connects to the daemons of all other nodes of a team.
///
/// # Errors
/// If a node cannot be reached.
pub(crate) async fn reach_all(team: &Team) -> Result<Reached, Refusal> {
    let rank = team.rank as usize;
    let listed = |node: &TeamNode| -> Vec<SocketAddr> {
        node.addresses.iter().filter_map(|address| socket_address(address)).collect()
    };
    let own: Vec<IpAddr> =
        team.nodes.get(rank).map(listed).into_iter().flatten().map(|it| it.ip()).collect();
    let others = team.nodes.iter().enumerate().filter(|(other, _)| *other != rank);
    let reached = others.map(async |(other, node)| {
        let mut found = listed(node);
        // Container bridges have the same address on every machine.
        if found.iter().any(|address| !own.contains(&address.ip())) {
            found.retain(|address| !own.contains(&address.ip()));
        }
        // All nodes have to use the same kind of addresses.
        let (v4, v6) = found.into_iter().partition(SocketAddr::is_ipv4);
        let reached = match reach(v4).await {
            None => reach(v6).await,
            reached => reached,
        };
        reached.ok_or_else(|| {
            let own = team.nodes.get(rank).map_or("a node", |own| &own.name);
            let why = format!("{own} cannot connect to {}, and tasks of the job do", node.name);
            Refusal::CannotReach { rank: other as u32, why }
        })
    });
    let reached = try_join_all(reached).await?;
    let Some(&(_, from)) = reached.first() else { return Ok(Reached::default()) };
    let mut all: Vec<Vec<IpAddr>> = reached.into_iter().map(|(to, _)| to).collect();
    all.insert(rank, own_addresses(own, from));
    let addresses = all.iter().filter_map(|node| node.first().copied()).collect();
    let first = all.swap_remove(0);
    Ok(Reached { addresses, first, interface: interface_of(from) })
}

/// The addresses of this node at which its programs can listen, the best first. It reaches another
/// node `from` one of them, or from one that others do not know.
fn own_addresses(mut listed: Vec<IpAddr>, from: IpAddr) -> Vec<IpAddr> {
    listed.retain(|address| TcpListener::bind((*address, 0)).is_ok());
    listed.order_by_key(|address| *address != from);
    if listed.is_empty() {
        listed.push(from);
    }
    listed
}

/// Which of these addresses answer, the quickest first, and the own address of that connection.
async fn reach(addresses: Vec<SocketAddr>) -> Option<(Vec<IpAddr>, IpAddr)> {
    let connect = async |address| {
        let connected = timeout(REACHED_WITHIN, TcpStream::connect::<SocketAddr>(address)).await;
        let from = connected.ok()?.ok()?.local_addr().ok()?;
        Some((address.ip(), from.ip()))
    };
    let tries: FuturesUnordered<_> = addresses.into_iter().map(connect).collect();
    let mut answers = tries.filter_map(ready);
    let (to, from) = answers.next().await?;
    let mut all = vec![to];
    // Another node may reach only one of the others.
    let rest = answers.for_each(|(to, _)| {
        all.push(to);
        ready(())
    });
    let _ = timeout(ALL_REACHED_WITHIN, rest).await;
    Some((all, from))
}

/// The name of the network interface with this address.
fn interface_of(address: IpAddr) -> Option<String> {
    let all = if_addrs::get_if_addrs().ok()?;
    all.into_iter().find(|interface| interface.ip() == address).map(|interface| interface.name)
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

    fn node(addresses: &[SocketAddr]) -> TeamNode {
        let addresses = addresses.iter().map(|it| format!("/ip4/{}/tcp/{}", it.ip(), it.port()));
        TeamNode { task: None, name: "n".into(), addresses: addresses.collect(), gpus: 1 }
    }

    /// The address of Docker's bridge leads from each machine to itself.
    #[tokio::test]
    async fn an_address_that_both_nodes_have_is_not_used() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let at = |last| SocketAddr::from(([127, 0, 0, last], port));
        let nodes = vec![node(&[at(1), at(2)]), node(&[at(1), at(3)])];
        let team = Team { job: JobId::from_bits(1), rank: 1, nodes };
        let expected = ["127.0.0.2", "127.0.0.1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(reach_all(&team).await.unwrap().addresses, expected);
        drop(listener);
        assert!(reach_all(&team).await.is_err());
    }

    /// Before the fix, the first node named the address from which it had connected to the second
    /// one, and the second one could not connect to that.
    #[tokio::test]
    async fn all_nodes_name_the_same_addresses_of_the_first() {
        let at = |last: u8| SocketAddr::from(([127, 0, 0, last], 0));
        let listeners = [2, 3, 4].map(|last| TcpListener::bind(at(last)).unwrap());
        let [first, also_first, second] = listeners.each_ref().map(|it| it.local_addr().unwrap());
        let nodes = vec![node(&[first, also_first]), node(&[second])];
        let mut named = Vec::new();
        for rank in 0..2 {
            let team = Team { job: JobId::from_bits(1), rank, nodes: nodes.clone() };
            let mut reached = reach_all(&team).await.unwrap();
            assert_eq!(reached.addresses[1], second.ip());
            reached.first.sort();
            named.push(reached.first);
        }
        assert_eq!(named, [[first.ip(), also_first.ip()], [first.ip(), also_first.ip()]]);
    }
}
