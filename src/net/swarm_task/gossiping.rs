//! Passes gossip to the daemon within each peer's budget, and forwards what the daemon accepts.

use std::time::Duration;

use libp2p::PeerId;
use libp2p::gossipsub::{Message, MessageAcceptance, MessageId};

use super::{Notice, SwarmTask};
use crate::model::id::NodeId;
use crate::net::address::{node_of, peer_of};
use crate::net::{Event, gossip};

/// How long a peer's gossip is ignored after it has exceeded its budget, besides its debt.
const MUTED_FOR: Duration = Duration::from_secs(1);

impl SwarmTask {
    pub(super) async fn on_gossip(&mut self, from: PeerId, id: &MessageId, message: &Message) {
        let Some(node) = node_of(&from) else { return };
        let receipt = match self.budgets.of(node).gossip(id, message.data.len()) {
            Ok(receipt) => receipt,
            Err(debt) => {
                self.mute(node, debt + MUTED_FOR);
                return self.judge(node, id, MessageAcceptance::Ignore);
            }
        };
        match gossip::decode(node, &message.data, &self.skipped) {
            Some(message) => {
                self.tell(Event::Unchecked(Box::new(Event::Gossiped(message)), receipt)).await;
            }
            None => self.judge(node, id, MessageAcceptance::Ignore),
        }
    }

    /// Tells gossipsub whether to forward a message.
    pub(super) fn judge(&mut self, from: NodeId, id: &MessageId, acceptance: MessageAcceptance) {
        let gossip = &mut self.swarm.behaviour_mut().gossip;
        gossip.report_message_validation_result(id, &peer_of(from), acceptance);
    }

    /// Makes gossipsub drop a peer's messages before it stores their ids. Otherwise the ids would
    /// fill the memory, and copies from other peers would count as duplicates.
    fn mute(&mut self, node: NodeId, time: Duration) {
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| !peer.is_muted) else { return };
        peer.is_muted = true;
        self.swarm.behaviour_mut().gossip.blacklist_peer(&peer_of(node));
        self.remind(time, Notice::Unmute(node));
    }

    pub(super) fn unmute(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.is_muted = false;
        }
        self.swarm.behaviour_mut().gossip.remove_blacklisted_peer(&peer_of(node));
    }
}
