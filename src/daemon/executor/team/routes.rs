//! Finds the address and the network interface by which this node reaches each other node of a job.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr, TcpListener};

use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::trial::{ADDRESSES_MAX, PortTrial, REACHED_WITHIN, interface_of, link_speed};
use crate::daemon::executor::Executor;
use crate::daemon::mesh::reach::socket_address;
use crate::model::gang::{Team, TeamNode};
use crate::model::grant::Refusal;
use crate::model::order::Order as _;
use crate::model::time::Duration;

/// How long to wait for further addresses of a node after the first one has answered.
const ALL_REACHED_WITHIN: Duration = Duration::from_millis(250);

/// In a larger job, a node tries the ports of only the first node and the next one.
const ALL_TRIED_MAX: usize = 8;

/// How a node reaches the others of a team.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Reached {
    /// An address of each node, by rank.
    pub(crate) addresses: Vec<IpAddr>,
    /// All addresses of the first node that this one can use, the best first.
    pub(crate) first: Vec<IpAddr>,
    /// The network interface through which this node reaches the others.
    pub(crate) interface: Option<String>,
    /// Set if only the daemon of a node can be reached, and none of the ports that tasks use.
    pub(crate) blocked: Option<Blocked>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Blocked {
    pub(crate) rank: u32,
    pub(crate) why: String,
}

/// One way to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Route {
    from: IpAddr,
    to: IpAddr,
    /// In Mbit/s, of the slower end; `None` if an end does not know its speed.
    speed: Option<u32>,
}

/// Another node of the job, and the ways to it.
struct Peer {
    routes: Vec<Route>,
    trial: Option<PortTrial>,
    blocked: Option<Blocked>,
}

/// What has come of one address.
enum Attempt {
    Open(Route),
    /// A daemon answers there, but not at this port, which tasks could use.
    Blocked(Route, u16),
    Silent,
}

/// Connects to all other nodes of a team. With `executor`, it also tries ports such as tasks use,
/// and checks who answers there. Without it, and with nodes before 0.4, it tries only the daemons.
///
/// # Errors
/// If a node cannot be reached.
pub(crate) async fn reach_all(
    team: &Team,
    executor: Option<&Executor>,
) -> Result<Reached, Refusal> {
    let rank = team.rank as usize;
    let others = (0..team.nodes.len()).filter(|other| *other != rank);
    let mut peers = try_join_all(others.map(|other| reach(team, other, executor))).await?;
    let Some(from) = best_source(&peers).await else { return Ok(Reached::default()) };

    let mut all = Vec::new();
    for Peer { routes, .. } in &mut peers {
        routes.order_by_key(|route| route.from != from);
        all.push(routes.iter().map(|route| route.to).collect::<Vec<_>>());
    }
    all.insert(rank, own_addresses(addresses_of(team, rank), from));
    let addresses = all.iter().filter_map(|node| node.first().copied()).collect();
    let blocked = peers.into_iter().find_map(|peer| peer.blocked);
    Ok(Reached { addresses, first: all.swap_remove(0), interface: interface_of(from), blocked })
}

fn sockets_of(node: &TeamNode) -> Vec<SocketAddr> {
    node.addresses.iter().filter_map(|address| socket_address(address)).collect()
}

fn addresses_of(team: &Team, rank: usize) -> Vec<IpAddr> {
    team.nodes.get(rank).into_iter().flat_map(sockets_of).map(|socket| socket.ip()).collect()
}

async fn reach(team: &Team, other: usize, executor: Option<&Executor>) -> Result<Peer, Refusal> {
    let rank = team.rank as usize;
    let node = &team.nodes[other];
    let own = addresses_of(team, rank);
    let mut sockets = sockets_of(node);
    // Container bridges have the same address on every machine.
    if sockets.iter().any(|socket| !own.contains(&socket.ip())) {
        sockets.retain(|socket| !own.contains(&socket.ip()));
    }
    sockets.order_by_key(SocketAddr::is_ipv6);
    sockets.truncate(ADDRESSES_MAX);

    let count = team.nodes.len();
    let is_tried = count <= ALL_TRIED_MAX || other == 0 || other == (rank + 1) % count;
    let mut trial = match (executor, node.task) {
        (Some(executor), Some((id, _))) if is_tried => {
            let addresses = sockets.iter().map(|socket| socket.ip().to_string());
            PortTrial::open(executor, id, addresses.collect()).await
        }
        _ => None,
    };

    // All nodes have to use the same kind of addresses.
    let (v4, v6) = sockets.into_iter().partition(SocketAddr::is_ipv4);
    let (mut routes, mut blocked) = try_all(v4, trial.as_ref()).await;
    if routes.is_empty() && blocked.is_none() {
        (routes, blocked) = try_all(v6, trial.as_ref()).await;
    }
    if !routes.is_empty() {
        return Ok(Peer { routes, trial, blocked: None });
    }

    let own_name = team.nodes.get(rank).map_or("a node", |own| &own.name);
    let name = &node.name;
    let why = match (blocked, &mut trial) {
        (Some((route, _)), _) if route.from == route.to => format!(
            "{own_name} and {name} both have the address {}, so tasks of the job cannot connect to \
             each other: give the nodes a common network, such as a VPN",
            route.to
        ),
        (Some((route, port)), Some(trial)) => format!(
            "{own_name} cannot connect to port {port} of {name} ({}), and torchrun and NCCL use such \
             ports: open the firewall of each node with `{}`; for a job that needs no such \
             port, add -e GPUVINE_CHECK_PORTS=0",
            route.to,
            trial.firewall().await.command_to_admit(&sources(team, route))
        ),
        _ => format!("{own_name} cannot connect to {name}, and tasks of the job do"),
    };
    let rank = other as u32;
    match blocked {
        Some((route, _)) => {
            Ok(Peer { routes: vec![route], trial: None, blocked: Some(Blocked { rank, why }) })
        }
        None => Err(Refusal::CannotReach { rank, why }),
    }
}

/// The addresses from which the nodes of a team connect to each other, if they use the network of
/// this route.
fn sources(team: &Team, route: Route) -> Vec<IpAddr> {
    let distance = |address: &IpAddr| match (address, route.to) {
        (IpAddr::V4(one), IpAddr::V4(other)) => u128::from(one.to_bits() ^ other.to_bits()),
        (IpAddr::V6(one), IpAddr::V6(other)) => one.to_bits() ^ other.to_bits(),
        _ => u128::MAX,
    };
    let others = (0..team.nodes.len()).filter(|rank| *rank != team.rank as usize);
    let nearest =
        others.filter_map(|rank| addresses_of(team, rank).into_iter().min_by_key(distance));
    let mut sources: Vec<IpAddr> = nearest.chain([route.from]).collect();
    sources.retain(|address| address.is_ipv4() == route.to.is_ipv4());
    sources.order_by(Ord::cmp);
    sources.dedup();
    sources
}

/// The open routes to these sockets of a daemon, ordered by address, and a route with a blocked
/// port.
async fn try_all(
    sockets: Vec<SocketAddr>,
    trial: Option<&PortTrial>,
) -> (Vec<Route>, Option<(Route, u16)>) {
    let mut attempts: FuturesUnordered<_> =
        sockets.into_iter().map(|socket| attempt(socket, trial)).collect();
    let mut routes = Vec::new();
    let mut blocked = None;
    let mut enough = Box::pin(sleep(Duration::ZERO));
    loop {
        let next = tokio::select! {
            next = attempts.next() => next,
            () = &mut enough, if !routes.is_empty() => None,
        };
        match next {
            Some(Attempt::Open(route)) => {
                if routes.is_empty() {
                    enough.set(sleep(ALL_REACHED_WITHIN));
                }
                routes.push(route);
            }
            Some(Attempt::Blocked(route, port)) => blocked = blocked.or(Some((route, port))),
            Some(Attempt::Silent) => {}
            None => break,
        }
    }
    routes.order_by_key(|route| route.to);
    (routes, blocked)
}

async fn attempt(daemon: SocketAddr, trial: Option<&PortTrial>) -> Attempt {
    let Ok(Ok(stream)) = timeout(REACHED_WITHIN, TcpStream::connect(daemon)).await else {
        return Attempt::Silent;
    };
    let Ok(own) = stream.local_addr() else { return Attempt::Silent };
    let route = Route { from: own.ip(), to: daemon.ip(), speed: link_speed(own.ip()) };
    let Some(trial) = trial else { return Attempt::Open(route) };

    match trial.try_ports(route.to).await {
        Ok(theirs) => {
            let speed = route.speed.zip(theirs).map(|(own, theirs)| own.min(theirs));
            Attempt::Open(Route { speed, ..route })
        }
        Err(port) => Attempt::Blocked(route, port),
    }
}

/// The own address of the fastest link that leads to the most nodes.
async fn best_source(peers: &[Peer]) -> Option<IpAddr> {
    let first = peers.first()?;
    let reached_from = |from: IpAddr| {
        peers.iter().filter(|peer| peer.routes.iter().any(|route| route.from == from)).count()
    };
    let most = first.routes.iter().map(|route| reached_from(route.from)).max()?;
    let mut routes = first.routes.clone();
    routes.retain(|route| reached_from(route.from) == most);

    let contenders = contenders(routes, interface_of);
    let mut best = (*contenders.first()?, 0.0);
    if contenders.len() > 1
        && let Some(trial) = &first.trial
    {
        for route in contenders {
            let rate = trial.bytes_per_second(route.to).await;
            // All nodes should take the same of two links that are about as fast.
            if rate > best.1 * 1.5 {
                best = (route, rate);
            }
        }
    }
    Some(best.0.from)
}

/// The routes that may be the fastest, one for each interface. The most likely one comes first.
fn contenders(
    mut routes: Vec<Route>,
    interface_of: impl Fn(IpAddr) -> Option<String>,
) -> Vec<Route> {
    routes.order_by_key(|route| (Reverse(route.speed), route.to));
    let highest = routes.first().and_then(|route| route.speed);

    let mut interfaces = Vec::new();
    routes.retain(|route| {
        let interface = interface_of(route.from);
        let is_new = !interfaces.contains(&interface);
        interfaces.push(interface);
        is_new && (route.speed == highest || route.speed.is_none())
    });
    routes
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::JobId;

    #[test]
    fn only_links_that_may_be_the_fastest_are_measured() {
        let contenders_of = |speeds: &[Option<u32>]| {
            let routes = (1..).zip(speeds).map(|(network, speed)| Route {
                from: [10, network, 0, 1].into(),
                to: [10, network, 0, 2].into(),
                speed: *speed,
            });
            let found = contenders(routes.collect(), |address| Some(address.to_string()));
            found.iter().map(|route| route.to.to_string()).collect::<Vec<_>>()
        };

        assert_eq!(contenders_of(&[Some(1_000), Some(25_000)]), ["10.2.0.2"]);
        assert_eq!(contenders_of(&[None, Some(1_000)]), ["10.2.0.2", "10.1.0.2"]);
        assert_eq!(contenders_of(&[Some(1_000), Some(1_000)]), ["10.1.0.2", "10.2.0.2"]);
    }

    fn node(addresses: &[SocketAddr]) -> TeamNode {
        let addresses =
            addresses.iter().map(|socket| format!("/ip4/{}/tcp/{}", socket.ip(), socket.port()));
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
        assert_eq!(reach_all(&team, None).await.unwrap().addresses, expected);
        drop(listener);
        assert!(reach_all(&team, None).await.is_err());
    }

    /// Before the fix, the first node named the address from which it had connected to the second
    /// one, and the second one could not connect to that.
    #[tokio::test]
    async fn all_nodes_name_the_same_addresses_of_the_first() {
        let at = |last: u8| SocketAddr::from(([127, 0, 0, last], 0));
        let listeners = [2, 3, 4].map(|last| TcpListener::bind(at(last)).unwrap());
        let [first, also_first, second] =
            listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let nodes = vec![node(&[first, also_first]), node(&[second])];
        let mut named = Vec::new();
        for rank in 0..2 {
            let team = Team { job: JobId::from_bits(1), rank, nodes: nodes.clone() };
            let mut reached = reach_all(&team, None).await.unwrap();
            assert_eq!(reached.addresses[1], second.ip());
            reached.first.sort();
            named.push(reached.first);
        }
        assert_eq!(named, [[first.ip(), also_first.ip()], [first.ip(), also_first.ip()]]);
    }
}
