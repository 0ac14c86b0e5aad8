//! Connections to members that cannot be reached directly, through another member: their relay.
//!
//! This is libp2p's circuit relay. The relay only forwards bytes: the two members set up TLS and
//! admit each other as on any other connection. A relay needs no other permission, because
//! admission happens below the swarm, so strangers never reach this protocol.
//!
//! A relay only connects to members that have a reservation there. If this node cannot reach a
//! member, that member cannot reach this node either. So both reserve places at all peers that they
//! are connected to, and the one that dials later gets through. A mesh without such members needs
//! no reservations. libp2p refuses to relay over a relayed connection, so there are no loops.
//!
//! A node behind a router expects to need relays. It reserves its places at once, and uses them
//! from its second dial of a peer on.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use libp2p::Multiaddr;
use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::ConnectionId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};

use super::{Notice, SwarmTask};
use crate::model::id::NodeId;
use crate::model::limits::NODES_MAX;
use crate::net::address::{is_relayed, node_of, peer_of};

/// Most dials through relays at once. libp2p sets up ten on a connection, and drops further ones.
const DIALS_MAX: usize = 8;

/// Most relays that are tried for a peer behind another router.
const RELAYS_MAX: usize = 32;

/// The wait before a lost reservation is made again. A relay may refuse it each time.
const RESERVE_AFTER: Duration = Duration::from_secs(1);

/// This node's use of relays.
#[derive(Debug, Default)]
pub(super) struct Relaying {
    /// The relays through which this node can be reached.
    reservations: BTreeMap<NodeId, ListenerId>,
    /// The dials through relays that are in progress, and those that wait; one for each peer.
    dials: HashMap<ConnectionId, NodeId>,
    waiting: VecDeque<(NodeId, Vec<NodeId>)>,
    /// Peers that were dialled from behind a router.
    dialled: BTreeSet<NodeId>,
    is_behind_router: Arc<AtomicBool>,
}

impl Relaying {
    pub(super) fn new(is_behind_router: Arc<AtomicBool>) -> Self {
        Self { is_behind_router, ..Self::default() }
    }
}

impl SwarmTask {
    /// Dials a member through one of these relays.
    pub(super) fn dial_through(&mut self, node: NodeId, relays: Vec<NodeId>) {
        self.reserve();
        let Relaying { dials, waiting, .. } = &mut self.relaying;
        let mut begun = dials.values().chain(waiting.iter().map(|(node, _)| node));
        if !begun.any(|other| *other == node) {
            waiting.push_back((node, relays));
        }
        self.dial_waiting();
    }

    /// Follows a direct dial with one through relays, if this node is behind a router and has
    /// dialled the peer before.
    pub(super) fn dial_around_router(&mut self, node: NodeId) {
        if self.peers.contains_key(&node) || !self.is_behind_router() {
            return;
        }
        if self.relaying.dialled.len() >= NODES_MAX {
            self.relaying.dialled.clear();
        }
        if !self.relaying.dialled.insert(node) {
            let outside = self.peers.iter().filter(|(_, peer)| self.is_outside(peer));
            self.dial_through(node, outside.map(|(relay, _)| *relay).take(RELAYS_MAX).collect());
        }
    }

    pub(super) fn on_dial_ended(&mut self, connection: ConnectionId) {
        if self.relaying.dials.remove(&connection).is_some() {
            self.dial_waiting();
        }
    }

    fn dial_waiting(&mut self) {
        while self.relaying.dials.len() < DIALS_MAX
            && let Some((node, relays)) = self.relaying.waiting.pop_front()
        {
            let addresses = relays.into_iter().filter_map(|relay| self.circuit(relay));
            let options = DialOpts::peer_id(peer_of(node))
                // A direct dial may be in progress, and take long.
                .condition(PeerCondition::Disconnected)
                .addresses(addresses.collect())
                .override_dial_concurrency_factor(NonZeroU8::MIN)
                .build();
            let connection = options.connection_id();
            if self.dial(options) {
                self.relaying.dials.insert(connection, node);
            }
        }
    }

    pub(super) fn on_listener_closed(&mut self, closed: ListenerId) {
        self.relaying.reservations.retain(|_, listener| *listener != closed);
        self.remind(RESERVE_AFTER, Notice::Reserve);
    }

    /// Reserves places at new peers, if this node has needed a relay or is behind a router.
    pub(super) fn reserve_if_needed(&mut self) {
        let is_behind_router = self.is_behind_router();
        self.relaying.is_behind_router.store(is_behind_router, Ordering::Relaxed);
        if is_behind_router || !self.relaying.reservations.is_empty() {
            self.reserve();
        }
    }

    /// Makes this node reachable through all peers that it is connected to directly.
    fn reserve(&mut self) {
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        for relay in peers {
            if self.relaying.reservations.contains_key(&relay) {
                continue;
            }
            let Some(address) = self.circuit(relay) else { continue };
            match self.swarm.listen_on(address) {
                Ok(listener) => _ = self.relaying.reservations.insert(relay, listener),
                Err(error) => tracing::debug!(?relay, %error, "cannot use a relay"),
            }
        }
    }

    /// The address of a relay; `None` if there is no direct connection to it.
    fn circuit(&self, relay: NodeId) -> Option<Multiaddr> {
        let mut connections = self.peers.get(&relay)?.addresses();
        let address = connections.find(|address| !is_relayed(address))?.clone();
        let address = address.with_p2p(peer_of(relay)).ok()?;
        Some(address.with(Protocol::P2pCircuit))
    }

    /// The relay of a relayed connection with this address.
    pub(super) fn relay_of(&self, address: &Multiaddr) -> Option<NodeId> {
        let relay: Multiaddr =
            address.iter().take_while(|part| *part != Protocol::P2pCircuit).collect();
        if let Some(Protocol::P2p(relay)) = relay.iter().last() {
            return node_of(&relay);
        }
        let is_relay = |peer: &super::Peer| peer.addresses().any(|at| *at == relay);
        self.peers.iter().find(|(_, peer)| is_relay(peer)).map(|(node, _)| *node)
    }

    /// Closes the relayed connections to a peer that is now connected directly. Its task streams
    /// continue on the direct connection.
    pub(super) fn close_relayed(&mut self, peer: NodeId) {
        let Some(peer) = self.peers.get(&peer) else { return };
        let relayed = peer.connections.iter().filter(|(_, address)| is_relayed(address));
        let relayed: Vec<ConnectionId> = relayed.map(|(connection, _)| *connection).collect();
        for connection in relayed {
            self.swarm.close_connection(connection);
        }
    }
}
