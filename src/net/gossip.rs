//! Gossip: pushes reports and claims to all members with gossipsub.
//!
//! A message is forwarded only after the daemon has found that its author is a member. The author
//! has signed it, so gossipsub adds no signature, and need not verify one for each copy.
//! Publishing in a mesh without other members is not an error.

#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::{Result, anyhow};
use libp2p::gossipsub::{
    Behaviour, ConfigBuilder, IdentTopic, MessageAuthenticity, MessageId, PublishError,
    ValidationMode,
};
use sha2::{Digest as _, Sha256};

use super::link::Skipped;
use crate::core::mesh::message::Gossip;
use crate::model::id::{MeshId, NodeId};
use crate::model::limits::GOSSIP_MAX;
use crate::wire::codec::{self, DecodeError};
use crate::wire::gossip_topic;

/// How often gossipsub maintains its overlay. Messages do not wait for it.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// Most ids in one announcement of recent messages (IHAVE). Earlier versions close the stream if it
/// has more than 16 KiB, which is 480 ids, and stop all gossip on a connection after five streams.
const ANNOUNCED_MAX: usize = 400;

/// Bytes of one packet of gossipsub. Earlier versions announce up to 5,000 ids, in 166 KiB.
const PACKET_MAX: usize = 256 * 1024;

/// Builds the gossipsub behaviour of one mesh.
pub(super) fn behaviour(mesh: MeshId) -> Result<Behaviour> {
    subscribed(&settings(), mesh)
}

fn settings() -> ConfigBuilder {
    let mut settings = ConfigBuilder::default();
    settings
        .heartbeat_interval(HEARTBEAT)
        .heartbeat_initial_delay(Duration::from_secs(1))
        // Not `Anonymous`: that refuses the signed messages of earlier versions.
        .validation_mode(ValidationMode::None)
        .validate_messages()
        .max_transmit_size(PACKET_MAX)
        .max_control_message_size(PACKET_MAX)
        .max_control_messages_sent(ANNOUNCED_MAX)
        .duplicate_cache_time(Duration::from_secs(60))
        .message_id_fn(|message| MessageId::from(Sha256::digest(&message.data).to_vec()));
    settings
}

fn subscribed(settings: &ConfigBuilder, mesh: MeshId) -> Result<Behaviour> {
    let config = settings.build()?;
    let mut behaviour =
        Behaviour::new(MessageAuthenticity::Anonymous, config).map_err(|error| anyhow!(error))?;
    behaviour.subscribe(&topic(mesh))?;
    Ok(behaviour)
}

/// Publishes a message. Members that miss it are updated later by repair.
pub(super) fn publish(behaviour: &mut Behaviour, mesh: MeshId, message: &Gossip) {
    let bytes = codec::encode(message);
    if bytes.len() > GOSSIP_MAX {
        return tracing::debug!("a message is too large for gossip; repair will send the update");
    }
    match behaviour.publish(topic(mesh), bytes) {
        Ok(_) | Err(PublishError::NoPeersSubscribedToTopic | PublishError::Duplicate) => {}
        Err(error) => tracing::debug!(%error, "gossip was not sent; repair will send the update"),
    }
}

/// Decodes a message; `None` if it has to be dropped.
pub(super) fn decode(from: NodeId, bytes: &[u8], skipped: &Skipped) -> Option<Gossip> {
    if bytes.len() > GOSSIP_MAX {
        return None;
    }
    let report = |error: &DecodeError| match error {
        DecodeError::Unknown(why) => skipped.add(from, why),
        error => tracing::debug!(peer = ?from, %error, "a peer sent invalid gossip"),
    };
    codec::decode(bytes).inspect_err(report).ok()
}

fn topic(mesh: MeshId) -> IdentTopic {
    IdentTopic::new(gossip_topic(mesh))
}
