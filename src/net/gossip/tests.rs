//! Gossip between real swarms in a busy mesh, also with the limits of earlier versions.

use futures::StreamExt as _;
use libp2p::core::Transport as _;
use libp2p::core::transport::MemoryTransport;
use libp2p::core::upgrade::Version;
use libp2p::gossipsub::Event;
use libp2p::identity::Keypair;
use libp2p::swarm::SwarmEvent;
use libp2p::{Swarm, swarm, tls, yamux};

use super::*;

const MESH: MeshId = MeshId([9; 32]);

/// Shorter than the real one, so that a few seconds of the test stand for a minute.
const BEAT: Duration = Duration::from_millis(200);

/// The limits of the released versions, which are the defaults of gossipsub.
fn released() -> ConfigBuilder {
    let mut settings = settings();
    settings
        .max_transmit_size(GOSSIP_MAX)
        .max_control_message_size(16 * 1024)
        .max_control_messages_sent(5_000);
    settings
}

/// A swarm whose peers are outside of its overlay, as most are in a mesh of more than 12 nodes.
fn swarm(mut settings: ConfigBuilder) -> Swarm<Behaviour> {
    settings.mesh_outbound_min(0).mesh_n_low(0).mesh_n(0).mesh_n_high(0);
    settings.heartbeat_interval(BEAT).heartbeat_initial_delay(BEAT);
    let key = Keypair::generate_ed25519();
    let transport = MemoryTransport::default()
        .upgrade(Version::V1)
        .authenticate(tls::Config::new(&key).unwrap())
        .multiplex(yamux::Config::default())
        .boxed();
    let behaviour = subscribed(&settings, MESH).unwrap();
    let config = swarm::Config::with_tokio_executor().with_idle_connection_timeout(HEARTBEAT * 20);
    Swarm::new(transport, behaviour, key.public().to_peer_id(), config)
}

/// Sends 250 messages in each of twelve heartbeats, like 50 busy nodes. Returns whether all arrive.
async fn all_arrive(sender: ConfigBuilder, receiver: ConfigBuilder) -> bool {
    let mut sender = swarm(sender);
    let mut receiver = swarm(receiver);
    receiver.listen_on("/memory/0".parse().unwrap()).unwrap();
    let mut beats = tokio::time::interval(BEAT);
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut is_subscribed = false;
    let mut sent = 0_u32;
    let mut received = 0;
    let run = async {
        while received < 12 * 250 {
            tokio::select! {
                event = sender.select_next_some() => {
                    let wanted = matches!(event, SwarmEvent::Behaviour(Event::Subscribed { .. }));
                    is_subscribed |= wanted;
                }
                event = receiver.select_next_some() => match event {
                    SwarmEvent::NewListenAddr { address, .. } => sender.dial(address).unwrap(),
                    SwarmEvent::Behaviour(Event::Message { .. }) => received += 1,
                    _ => {}
                },
                _ = beats.tick(), if is_subscribed && sent == received => {
                    for number in sent..sent + 250 {
                        let _ = sender.behaviour_mut().publish(topic(MESH), number.to_be_bytes());
                    }
                    sent += 250;
                }
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), run).await.is_ok()
}

#[tokio::test]
async fn gossip_of_a_busy_mesh_keeps_reaching_earlier_versions() {
    assert!(all_arrive(settings(), released()).await);
}

#[tokio::test]
async fn gossip_of_a_busy_mesh_keeps_arriving_from_earlier_versions() {
    assert!(all_arrive(released(), settings()).await);
}
