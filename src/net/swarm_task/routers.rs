//! Finds out whether this node is behind a router, and at which addresses a hole can be punched.
//!
//! Peers with a direct connection tell each other the address that they see, and again when it
//! changes; libp2p's identify protocol would keep telling the first one. libp2p's DCUtR offers
//! these addresses on each new relayed connection, and both sides dial at the same time.

use futures::AsyncWriteExt as _;
use libp2p::Multiaddr;
use libp2p::swarm::{FromSwarm, NetworkBehaviour as _, NewExternalAddrCandidate};
use tokio::sync::oneshot;

use super::{Notice, Peer, SwarmTask};
use crate::model::id::NodeId;
use crate::model::limits::{PRESENCE_MAX, STREAM_TIMEOUT};
use crate::net::Event;
use crate::net::address::{ip_of, is_link_local, is_loopback, is_relayed, peer_of, split_peer};
use crate::net::connection_stream::ConnectionStream;
use crate::net::frames::{read_frame, write_frame};
use crate::spawn;
use crate::wire::OBSERVED;

impl SwarmTask {
    pub(super) async fn on_listening(&mut self, address: Multiaddr, now: bool) {
        if is_relayed(&address) {
            return;
        }
        self.listening.retain(|known| *known != address);
        if now {
            self.listening.push(address);
        }
        self.tell(Event::Listening(self.listening.clone())).await;
    }

    /// Tells a peer the address of its connection. Earlier versions refuse the stream.
    pub(super) fn tell_observed(&self, node: NodeId, address: Multiaddr) {
        if is_relayed(&address) || is_loopback(&address) {
            return;
        }
        let (answer, stream) = oneshot::channel();
        self.swarm.behaviour().streams.open(peer_of(node), OBSERVED, answer);
        let tell = async move {
            let mut stream = stream.await.ok()?.ok()?;
            write_frame(&mut stream, split_peer(address).1.as_ref()).await.ok()?;
            stream.flush().await.ok()
        };
        spawn::task(tokio::time::timeout(STREAM_TIMEOUT, tell));
    }

    pub(super) fn read_observed(&mut self, from: NodeId, mut stream: ConnectionStream) {
        self.links.spawn(async move {
            let frame = tokio::time::timeout(STREAM_TIMEOUT, read_frame(&mut stream, PRESENCE_MAX));
            let frame = frame.await.ok().and_then(Result::ok);
            Notice::Observed(from, frame.and_then(|bytes| Multiaddr::try_from(bytes).ok()))
        });
    }

    pub(super) fn on_observed(&mut self, from: NodeId, address: Multiaddr) {
        let (Some(peer), Some(ip)) = (self.peers.get_mut(&from), ip_of(&address)) else { return };
        if is_loopback(&address) || is_link_local(&address) {
            return;
        }
        peer.sees = Some(ip);
        // Most routers keep the port, so the other transport is worth an attempt too.
        let is_like = |own: &&Multiaddr| ip_of(own).is_some_and(|it| it.is_ipv4() == ip.is_ipv4());
        let own = self.listening.iter().filter(is_like);
        let guessed = own.filter_map(|own| own.replace(0, |_| Some(ip.into())));
        for addr in guessed.chain([address]) {
            let candidate = NewExternalAddrCandidate { addr: &addr };
            let punching = &mut self.swarm.behaviour_mut().punching;
            punching.on_swarm_event(FromSwarm::NewExternalAddrCandidate(candidate));
        }
        self.reserve_if_needed();
    }

    pub(super) fn is_behind_router(&self) -> bool {
        self.peers.values().any(|peer| self.is_outside(peer))
    }

    /// Whether a peer sees this node at the address of a router, and not at one of its own.
    pub(super) fn is_outside(&self, peer: &Peer) -> bool {
        peer.sees.is_some_and(|ip| !self.listening.iter().any(|own| ip_of(own) == Some(ip)))
    }
}
