//! The task that owns the swarm and routes its commands and events.

mod gossiping;
mod relaying;
mod routers;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::StreamExt as _;
use libp2p::core::ConnectedPoint;
use libp2p::identity::Keypair;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ConnectionId, DialError, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm, gossipsub, mdns, relay};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_util::compat::FuturesAsyncReadCompatExt as _;

use super::address::{is_private, is_relayed, node_of, peer_of, remote, split_peer};
use super::admission::{Admission, Admitted, AdmittedPeer, AdmittedPeers, Admitter};
use super::behaviour::{Behaviour, BehaviourEvent, swarm};
use super::budget::{Budget, Budgets, Limit};
use super::connection_stream::ConnectionStream;
use super::link::{self, Link};
use super::streams::{Incoming, StreamsEvent};
use super::{Command, Config, Event, NetError, dialer, gossip, port, presence};
use crate::core::mesh::message::Message;
use crate::model::id::{MeshId, NodeId};
use crate::model::limits::{
    API_STREAMS_MAX, FILES_STREAMS_MAX, LINKS_IN_MAX, PRESENCE_STREAMS_MAX, TASK_STREAMS_MAX,
};
use crate::spawn;
use crate::wire::{API, FILES, LINK, OBSERVED, PRESENCE, WITH_ZSTD};

/// Time limit for sending queued messages and closing connections when stopping.
const SHUT_DOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// The state that the swarm's task shares with the handles of the network.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    pub(super) admitted_peers: AdmittedPeers,
    pub(super) budgets: Budgets,
    pub(super) is_behind_router: Arc<AtomicBool>,
}

/// What the tasks of links and timers report to the swarm's task.
#[derive(Debug)]
enum Notice {
    /// The stream of a link was opened, or failed to open.
    Opened(NodeId, Result<ConnectionStream, NetError>),
    /// The stream of a link has ended.
    Ended(NodeId),
    /// A peer sees this node at this address; `None` if its message is invalid.
    Observed(NodeId, Option<Multiaddr>),
    /// A reservation at a relay was lost a moment ago.
    Reserve,
    /// A peer's gossip may be read again.
    Unmute(NodeId),
}

/// A connected peer.
#[derive(Debug)]
struct Peer {
    /// The addresses of its connections, latest last. New streams use the latest.
    connections: Vec<(ConnectionId, Multiaddr)>,
    link: Option<Link>,
    /// How many more streams the peer may open, by purpose.
    links_in: Arc<Semaphore>,
    presence: Arc<Semaphore>,
    tasks: Arc<Semaphore>,
    api: Arc<Semaphore>,
    files: Arc<Semaphore>,
    budget: Arc<Budget>,
    /// Whether its gossip is being dropped.
    is_muted: bool,
    /// The address at which it sees this node.
    sees: Option<IpAddr>,
    /// The admission of its latest connection.
    admission: Option<Arc<AdmittedPeer>>,
}

impl Peer {
    fn new(budget: Arc<Budget>) -> Self {
        let places = |limit| Arc::new(Semaphore::new(limit));
        Self {
            connections: Vec::new(),
            link: None,
            links_in: places(LINKS_IN_MAX),
            presence: places(PRESENCE_STREAMS_MAX),
            tasks: places(TASK_STREAMS_MAX),
            api: places(API_STREAMS_MAX),
            files: places(FILES_STREAMS_MAX),
            budget,
            is_muted: false,
            sees: None,
            admission: None,
        }
    }

    /// Whether all of its connections go through relays.
    fn is_relayed(&self) -> bool {
        self.addresses().all(is_relayed)
    }

    fn addresses(&self) -> impl DoubleEndedIterator<Item = &Multiaddr> {
        self.connections.iter().map(|(_, address)| address)
    }
}

/// The swarm and the state of its peers.
pub(super) struct SwarmTask {
    swarm: Swarm<Behaviour>,
    mesh: MeshId,
    admission: Arc<dyn Admission>,
    admitted_peers: AdmittedPeers,
    budgets: Budgets,
    peers: BTreeMap<NodeId, Peer>,
    relaying: relaying::Relaying,
    listening: Vec<Multiaddr>,
    skipped: link::Skipped,
    events: mpsc::Sender<Event>,
    /// Open and write the links.
    links: JoinSet<Notice>,
}

impl SwarmTask {
    pub(super) fn new(
        config: Config,
        shared: Shared,
        commands: mpsc::WeakSender<Command>,
        events: mpsc::Sender<Event>,
    ) -> Result<Self> {
        if let Some(taken) = config.listen.iter().find(|address| port::is_taken(address)) {
            bail!(
                "cannot listen on {taken}: another program (a second daemon?) uses the port; \
                 choose another with --listen"
            );
        }
        let keypair =
            Keypair::ed25519_from_bytes(config.seed).context("the node's secret key is invalid")?;
        let Shared { admitted_peers, budgets, is_behind_router } = shared;
        let admission = Arc::clone(&config.admission);
        let admitter = Admitter {
            admission: Arc::clone(&admission),
            admitted_peers: admitted_peers.clone(),
            budgets: budgets.clone(),
            commands,
            events: events.clone(),
        };
        let mut swarm = swarm(&config, &keypair, admitter)?;
        port::listen_on_all(&mut swarm, config.listen)?;
        Ok(Self {
            swarm,
            mesh: config.mesh,
            admission,
            admitted_peers,
            peers: BTreeMap::new(),
            budgets,
            relaying: relaying::Relaying::new(is_behind_router),
            listening: Vec::new(),
            skipped: link::Skipped::default(),
            events,
            links: JoinSet::new(),
        })
    }

    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    None | Some(Command::Stop) => break,
                    Some(command) => self.on_command(command),
                },
                Some(Ok(notice)) = self.links.join_next() => self.on_notice(notice).await,
                event = self.swarm.select_next_some() => self.on_swarm(event).await,
            }
        }
        self.shut_down().await;
    }

    /// Sends queued messages, then closes all connections.
    async fn shut_down(&mut self) {
        // Without their links, the writers end as soon as their queues are empty.
        self.peers.values_mut().for_each(|peer| peer.link = None);
        let drive = async {
            let quiet = tokio::time::sleep(SHUT_DOWN_TIMEOUT / 5);
            tokio::pin!(quiet);
            loop {
                tokio::select! {
                    () = &mut quiet => break,
                    _ = self.swarm.select_next_some() => {}
                }
            }
            let peers: Vec<PeerId> = self.swarm.connected_peers().copied().collect();
            for peer in peers {
                // The peer may already be disconnected.
                let _ = self.swarm.disconnect_peer_id(peer);
            }
            while self.swarm.connected_peers().next().is_some() {
                self.swarm.select_next_some().await;
            }
        };
        // Peers that are still connected will notice the lost connection.
        let _ = tokio::time::timeout(SHUT_DOWN_TIMEOUT, drive).await;
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Dial(node, addresses) => {
                let is_relayed = self.peers.get(&node).is_some_and(Peer::is_relayed);
                self.dial(dialer::to_peer(peer_of(node), addresses, is_relayed));
                self.dial_around_router(node);
            }
            Command::DialAddress(address) => self.dial_address(address),
            Command::DialThrough(node, relays) => self.dial_through(node, relays),
            Command::Gossip(message) => {
                gossip::publish(&mut self.swarm.behaviour_mut().gossip, self.mesh, &message);
            }
            Command::Disconnect(node, done) => {
                let _ = self.swarm.disconnect_peer_id(peer_of(node));
                let _ = done.map(|done| done.send(()));
            }
            Command::Judge(from, id, acceptance) => self.judge(from, &id, acceptance),
            Command::Open(node, protocol, answer) => {
                let known =
                    WITH_ZSTD.iter().find(|it| it.0 == protocol && self.admission.has_zstd(node));
                let protocol = known.map_or(protocol, |(_, compressed)| compressed);
                self.swarm.behaviour().streams.open(peer_of(node), protocol, answer);
            }
            Command::Send(node, message) => self.send(node, &message),
            // Handled in `run`.
            Command::Stop => {}
        }
    }

    fn dial_address(&mut self, address: Multiaddr) {
        let own = split_peer(address.clone());
        if own.0 != Some(*self.swarm.local_peer_id()) && !self.listening.contains(&own.1) {
            self.dial(dialer::to_address(address));
        }
    }

    /// Returns whether the dial has begun.
    fn dial(&mut self, options: DialOpts) -> bool {
        let peer = options.get_peer_id();
        match self.swarm.dial(options) {
            Ok(()) => return true,
            // Already connected or being dialed.
            Err(DialError::DialPeerConditionFalse(_)) => {}
            Err(error) => self.tell_dial_failed(peer, &error),
        }
        false
    }

    /// Reports a failed dial if there is room for the event; the core tries again anyway. A peer
    /// that is connected, or that no relay knows yet, is not unreachable.
    fn tell_dial_failed(&self, peer: Option<PeerId>, error: &DialError) {
        tracing::debug!(?peer, %error, "a dial failed");
        let tried = dialer::reasons(error);
        let only_relays = !tried.is_empty() && tried.iter().all(|(address, _)| is_relayed(address));
        if only_relays || peer.is_some_and(|peer| self.swarm.is_connected(&peer)) {
            return;
        }
        let peer = peer.as_ref().and_then(node_of);
        let _ = self.events.try_send(Event::DialFailed { peer, tried });
    }

    fn send(&mut self, to: NodeId, message: &Message) {
        if let Some(Peer { link: Some(link), .. }) = self.peers.get_mut(&to) {
            link.send(to, message);
        }
    }

    async fn on_swarm(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Gossip(gossipsub::Event::Message {
                propagation_source,
                message_id,
                message,
            })) => self.on_gossip(propagation_source, &message_id, &message).await,
            SwarmEvent::Behaviour(BehaviourEvent::Mdns(mdns::Event::Discovered(found))) => {
                self.on_discovered(found).await;
            }
            SwarmEvent::Behaviour(BehaviourEvent::Relay(relay::Event::CircuitReqDenied {
                src_peer_id: from,
                dst_peer_id: to,
                status: relay::StatusCode::ResourceLimitExceeded,
            })) => tracing::warn!(%from, %to, "relaying too many connections; refused another"),
            SwarmEvent::Behaviour(BehaviourEvent::Streams(StreamsEvent::Incoming(incoming))) => {
                self.on_incoming(incoming).await;
            }
            SwarmEvent::Behaviour(BehaviourEvent::Streams(StreamsEvent::Moved(peer, address))) => {
                node_of(&peer).inspect(|node| self.tell_observed(*node, address));
            }
            // This event comes only for dials that a protocol has begun.
            SwarmEvent::Dialing { peer_id: Some(peer), .. } => {
                let known = node_of(&peer).and_then(|node| self.peers.get(&node));
                if known.is_some_and(|known| known.budget.punch()) {
                    let _ = self.swarm.disconnect_peer_id(peer);
                }
            }
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.on_connected(peer_id, connection_id, &endpoint);
                self.on_dial_ended(connection_id);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, num_established, .. } => {
                self.on_closed(peer_id, connection_id, num_established).await;
            }
            SwarmEvent::ListenerClosed { listener_id, .. } => self.on_listener_closed(listener_id),
            // Otherwise this node, as a relay, would pass its own relays on to its peers.
            SwarmEvent::ExternalAddrConfirmed { address } if is_relayed(&address) => {
                self.swarm.remove_external_address(&address);
            }
            SwarmEvent::OutgoingConnectionError { peer_id, connection_id, error } => {
                self.tell_dial_failed(peer_id, &error);
                self.on_dial_ended(connection_id);
            }
            SwarmEvent::NewListenAddr { address, .. } => self.on_listening(address, true).await,
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.on_listening(address, false).await;
            }
            _ => {}
        }
    }

    fn on_connected(&mut self, peer: PeerId, connection: ConnectionId, point: &ConnectedPoint) {
        let Some(node) = node_of(&peer) else { return };
        let peer = self.peers.entry(node).or_insert_with(|| Peer::new(self.budgets.of(node)));
        let address = remote(point);
        // The direct dial has won the race.
        let is_late = point.is_dialer() && is_relayed(&address) && !peer.is_relayed();
        peer.connections.push((connection, address.clone()));
        peer.admission = self.admitted_peers.find(node);
        if is_late {
            self.swarm.close_connection(connection);
            return;
        }
        // Open a new link even if there is one: its connection may be dead if the peer came back.
        self.open_link(node);
        self.tell_observed(node, address);
    }

    /// Delivers a notice after some time.
    fn remind(&mut self, after: Duration, notice: Notice) {
        self.links.spawn(async move {
            tokio::time::sleep(after).await;
            notice
        });
    }

    fn open_link(&mut self, node: NodeId) {
        let (answer, stream) = oneshot::channel();
        self.swarm.behaviour().streams.open(peer_of(node), LINK, answer);
        self.links.spawn(async move {
            Notice::Opened(node, stream.await.unwrap_or(Err(NetError::NotConnected)))
        });
    }

    async fn on_closed(&mut self, peer: PeerId, connection: ConnectionId, left: u32) {
        let Some(node) = node_of(&peer) else { return };
        if left > 0 {
            let Some(peer) = self.peers.get_mut(&node) else { return };
            let had_link = peer.connections.last().is_some_and(|(id, _)| *id == connection);
            peer.connections.retain(|(id, _)| *id != connection);
            if had_link {
                self.open_link(node);
            }
            return;
        }
        // Gossipsub would ignore the next connection of a muted peer for good.
        self.unmute(node);
        let Some(Peer { link, admission, .. }) = self.peers.remove(&node) else { return };
        // The peer may already be admitted on a new connection that the swarm has not reported yet.
        if let Some(admission) = admission {
            self.admitted_peers.remove(node, &admission);
        }
        if link.is_some() {
            self.tell(Event::Unlinked(node)).await;
        }
    }

    async fn on_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Opened(node, Ok(stream)) => self.on_link_opened(node, stream).await,
            Notice::Opened(node, Err(error)) => {
                tracing::debug!(peer = ?node, %error, "a link cannot be opened");
            }
            Notice::Ended(node) => self.on_link_ended(node).await,
            Notice::Observed(node, Some(address)) => self.on_observed(node, address),
            Notice::Observed(_, None) => {}
            Notice::Reserve => self.reserve_if_needed(),
            Notice::Unmute(node) => self.unmute(node),
        }
    }

    async fn on_link_opened(&mut self, node: NodeId, stream: ConnectionStream) {
        // If the peer is already gone again, its end is reported separately.
        let (Some(peer), Some(admission)) =
            (self.peers.get_mut(&node), self.admitted_peers.find(node))
        else {
            return;
        };
        let Some(address) = peer.addresses().next_back().cloned() else { return };
        let (link, messages) = Link::new();
        peer.link = Some(link);
        self.links.spawn(async move {
            if let Err(error) = link::write(messages, stream).await {
                tracing::debug!(peer = ?node, %error, "a link ended");
            }
            Notice::Ended(node)
        });
        let Admitted { rights, user, .. } = admission.admitted.clone();
        // The peer may be a relay.
        self.reserve_if_needed();
        let relay = if is_relayed(&address) { self.relay_of(&address) } else { None };
        self.tell(Event::Linked { peer: node, rights, user, address, relay }).await;
    }

    async fn on_link_ended(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        // Unless a new link has replaced it.
        if peer.link.take_if(|link| link.is_closed()).is_some() {
            self.tell(Event::Unlinked(node)).await;
            self.open_link(node);
        }
    }

    async fn on_incoming(&mut self, incoming: Incoming) {
        let Incoming { peer, protocol, mut stream } = incoming;
        let Some(from) = node_of(&peer) else { return };
        let (Some(peer), Some(admission)) = (self.peers.get(&from), self.admitted_peers.find(from))
        else {
            return;
        };
        let places = match protocol.as_ref() {
            LINK => &peer.links_in,
            OBSERVED | PRESENCE => &peer.presence,
            API => &peer.api,
            FILES => &peer.files,
            _ => &peer.tasks,
        };
        let Ok(place) = Arc::clone(places).try_acquire_owned() else {
            return peer.budget.refuse(Limit::Streams);
        };
        stream.keep(place);
        match protocol.as_ref() {
            LINK => {
                let budget = Arc::clone(&peer.budget);
                let skipped = self.skipped.clone();
                spawn::task(link::read(from, stream, budget, skipped, self.events.clone()));
                if peer.addresses().next_back().is_some_and(|latest| !is_relayed(latest)) {
                    self.close_relayed(from);
                }
            }
            OBSERVED => self.read_observed(from, stream),
            PRESENCE => {
                let admission = Arc::clone(&self.admission);
                spawn::task(presence::answer(stream, admission, self.events.clone()));
            }
            protocol => {
                let (admitted, stream) = (admission.admitted.clone(), stream.compat());
                let event = match protocol {
                    API => Event::ApiStream { from, admitted, stream },
                    FILES => Event::FilesStream { from, stream },
                    _ => Event::TaskStream { from, admitted, stream },
                };
                self.tell(event).await;
            }
        }
    }

    async fn on_discovered(&mut self, found: Vec<(PeerId, Multiaddr)>) {
        for (peer, address) in found {
            if let Some(peer) = node_of(&peer).filter(|_| is_private(&address)) {
                self.tell(Event::Discovered { peer, address: split_peer(address).1 }).await;
            }
        }
    }

    /// Waits if the daemon is behind: see [`super::EVENTS_MAX`].
    async fn tell(&mut self, event: Event) {
        // If the daemon is gone, its command channel closes and `run` ends.
        let _ = self.events.send(event).await;
    }
}
