//! The network: libp2p, with one file for each protocol.
//!
//! One task owns the swarm and only passes commands in and events out, over bounded channels. The
//! limits for peers are in `model/limits.rs`. This module does not decide which peers to connect
//! to, or what messages mean.

mod address;
mod admission;
mod behaviour;
mod budget;
mod compressed;
mod connection_stream;
mod dialer;
mod frames;
mod gossip;
mod head_start;
mod link;
mod pending;
mod port;
mod presence;
mod quic;
mod requests;
mod streams;
mod swarm_task;
mod tcp_keepalive;
#[cfg(test)]
mod tests;
mod tls;
mod unadmitted;
mod write_buffer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use libp2p::Multiaddr;
use libp2p::gossipsub::{MessageAcceptance, MessageId};
use tokio::sync::{mpsc, oneshot};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

pub use self::address::{is_link_local, is_loopback};
#[cfg(any(test, fuzzing))]
pub(crate) use self::admission::is_admitted_on;
pub use self::admission::{Admission, Admitted};
pub(crate) use self::budget::Findings;
pub use self::budget::{Limit, Receipt};
use self::connection_stream::ConnectionStream;
#[cfg(any(test, fuzzing))]
pub(crate) use self::frames::read_frame;
pub(crate) use self::port::{is_taken, tcp as tcp_address};
pub(crate) use self::requests::Requests;
use crate::core::mesh::message::{Gossip, Message};
use crate::core::policy::Rights;
use crate::model::id::{MeshId, NodeId};
use crate::spawn;
use crate::wire::stream::FrameRoom;

/// A stream to a peer, for use with tokio.
pub type PeerStream = Compat<ConnectionStream>;

/// Most queued commands and events. If the daemon does not read its events, the swarm stops reading
/// from peers, so that queues do not fill the memory.
const COMMANDS_MAX: usize = 4_096;
const EVENTS_MAX: usize = 1_024;

/// Settings of a node's network.
#[derive(Clone)]
pub struct Config {
    /// The secret key of the node's identity.
    pub seed: [u8; 32],
    /// The mesh.
    pub mesh: MeshId,
    /// Where to listen. Failures are logged; at least one address must work.
    pub listen: Vec<Multiaddr>,
    /// Whether to use multicast to find peers and be found.
    pub mdns: bool,
    /// Most connections that this node relays for others.
    pub relayed_max: usize,
    /// Decides which peers are admitted.
    pub admission: Arc<dyn Admission>,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config").field("listen", &self.listen).finish_non_exhaustive()
    }
}

/// An event on the network.
#[derive(Debug)]
pub enum Event {
    /// A peer opened a stream for a request to this node's API.
    ApiStream {
        /// The peer.
        from: NodeId,
        /// Its rights, and the user that it acts as.
        admitted: Admitted,
        /// The stream.
        stream: PeerStream,
    },
    /// A dial failed.
    DialFailed {
        /// The peer, if it was known.
        peer: Option<NodeId>,
        /// The addresses that were tried, each with its error for display.
        tried: Vec<(Multiaddr, String)>,
    },
    /// A peer was found by multicast.
    Discovered {
        /// The peer.
        peer: NodeId,
        /// Its address.
        address: Multiaddr,
    },
    /// Another machine uses this node's identity.
    Duplicate {
        /// The other machine's address, for display.
        at: String,
        /// Whether this daemon has to stop.
        stops: bool,
    },
    /// A peer opened a stream for the files of a job.
    FilesStream {
        /// The peer.
        from: NodeId,
        /// The stream.
        stream: PeerStream,
    },
    /// A gossip message.
    Gossiped(Gossip),
    /// A peer has reached a limit. Comes again whenever the count has doubled.
    Limited {
        /// The peer; `None` for connections that are not admitted.
        peer: Option<NodeId>,
        /// The limit.
        limit: Limit,
        /// How often it was reached.
        count: u64,
    },
    /// A link is open, so messages can be sent. Comes again if the peer reconnects.
    Linked {
        /// The peer.
        peer: NodeId,
        /// Its rights.
        rights: Rights,
        /// The user that its membership names.
        user: Option<String>,
        /// Its address.
        address: Multiaddr,
        /// The node that relays the connection; `None` if it is direct.
        relay: Option<NodeId>,
    },
    /// This node's listening addresses have changed.
    Listening(Vec<Multiaddr>),
    /// A message from a link.
    Received(NodeId, Message),
    /// This node refused a peer, or the peer refused this node.
    Refused {
        /// The peer, if it has a node id.
        peer: Option<NodeId>,
        /// Its address.
        address: Multiaddr,
        /// Whether the peer refused this node, and not the reverse.
        by_peer: bool,
        /// The reason, for display.
        why: String,
    },
    /// A peer opened a stream about a task.
    TaskStream {
        /// The peer.
        from: NodeId,
        /// Its rights.
        admitted: Admitted,
        /// The stream.
        stream: PeerStream,
    },
    /// [`Self::Gossiped`] or [`Self::Received`] for the daemon, which checks the message and then
    /// settles the receipt. The events of [`start`] contain only the inner event.
    Unchecked(Box<Self>, Receipt),
    /// A link was lost.
    Unlinked(NodeId),
}

/// Why a stream cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// There is no connection to the peer.
    #[error("there is no connection to the node")]
    NotConnected,
    /// The network was stopped.
    #[error("the network was stopped")]
    Stopped,
    /// The other side did not answer in time.
    #[error("the node did not answer in time")]
    Timeout,
    /// The other side does not support the protocol: it runs another version.
    #[error("the node does not support the protocol: it runs another version of gpuvine")]
    Unsupported,
}

/// A command for the swarm.
#[derive(Debug)]
enum Command {
    Dial(NodeId, Vec<Multiaddr>),
    DialAddress(Multiaddr),
    DialThrough(NodeId, Vec<NodeId>),
    Gossip(Gossip),
    Disconnect(NodeId, Option<oneshot::Sender<()>>),
    Judge(NodeId, MessageId, MessageAcceptance),
    Open(NodeId, &'static str, oneshot::Sender<Result<ConnectionStream, NetError>>),
    Send(NodeId, Message),
    Stop,
}

/// Sends commands to the network.
#[derive(Clone, Debug)]
pub struct Handle {
    commands: mpsc::Sender<Command>,
    /// Commands that were dropped because the queue was full.
    dropped: Arc<AtomicU64>,
    shared: swarm_task::Shared,
}

/// Starts the network on the current tokio runtime. It forwards all gossip that is correctly
/// signed.
///
/// # Errors
/// If the swarm cannot be built, or none of the addresses works.
pub fn start(config: Config) -> anyhow::Result<(Handle, mpsc::Receiver<Event>)> {
    let (handle, mut unchecked) = start_unchecked(config)?;
    let (events_out, events) = mpsc::channel(EVENTS_MAX);
    // Weak, because the network stops when its last handle is dropped.
    let commands = handle.commands.downgrade();
    spawn::task(async move {
        while let Some(mut event) = unchecked.recv().await {
            if let Event::Unchecked(inner, receipt) = event {
                if let Some((commands, judge)) = commands.upgrade().zip(judge(receipt, true)) {
                    let _ = commands.try_send(judge);
                }
                event = *inner;
            }
            if events_out.send(event).await.is_err() {
                break;
            }
        }
    });
    Ok((handle, events))
}

/// Like [`start`], but messages come as [`Event::Unchecked`], for [`Handle::settle`].
pub(crate) fn start_unchecked(config: Config) -> anyhow::Result<(Handle, mpsc::Receiver<Event>)> {
    let (commands, commands_in) = mpsc::channel(COMMANDS_MAX);
    let (events_out, events) = mpsc::channel(EVENTS_MAX);
    let shared = swarm_task::Shared {
        admitted_peers: admission::AdmittedPeers::default(),
        budgets: budget::Budgets::new(events_out.downgrade()),
        is_behind_router: Arc::new(AtomicBool::new(false)),
    };
    let task =
        swarm_task::SwarmTask::new(config, shared.clone(), commands.downgrade(), events_out)?;
    spawn::task(task.run(commands_in));
    Ok((Handle { commands, dropped: Arc::default(), shared }, events))
}

/// The command that forwards or drops the message of a receipt, if it is gossip.
fn judge(receipt: Receipt, is_accepted: bool) -> Option<Command> {
    let verdict = if is_accepted { MessageAcceptance::Accept } else { MessageAcceptance::Ignore };
    Some(Command::Judge(receipt.peer()?, receipt.gossip?, verdict))
}

impl Handle {
    /// Charges a peer for a message that was checked, and forwards accepted gossip.
    pub(crate) fn settle(&self, receipt: Receipt, findings: Findings) {
        if let (true, Some(peer)) = (receipt.pay(findings), receipt.peer()) {
            self.disconnect(peer);
        }
        if let Some(judge) = judge(receipt, findings.is_accepted) {
            self.command(judge);
        }
    }

    /// The memory for large frames on the streams that a peer opens.
    pub(crate) fn frame_room(&self, peer: NodeId) -> Arc<dyn FrameRoom> {
        self.shared.budgets.of(peer)
    }

    /// Whether this node is behind a router. A failed dial is then followed by one through a relay.
    pub(crate) fn is_behind_router(&self) -> bool {
        self.shared.is_behind_router.load(Ordering::Relaxed)
    }

    /// Sends a message over the link to a peer. Never blocks: drops the message if it cannot be
    /// sent.
    pub fn send(&self, to: NodeId, message: Message) {
        self.command(Command::Send(to, message));
    }

    /// Sends a message to all members.
    pub fn gossip(&self, message: Gossip) {
        self.command(Command::Gossip(message));
    }

    /// Dials a peer at these addresses, unless it is connected directly.
    pub fn dial(&self, peer: NodeId, addresses: Vec<Multiaddr>) {
        self.command(Command::Dial(peer, addresses));
    }

    /// Dials an address without knowing the peer. Resolves host names first.
    pub fn dial_address(&self, address: Multiaddr) {
        let handle = self.clone();
        spawn::task(async move {
            match dialer::resolve(address.clone()).await {
                Ok(found) => {
                    found.into_iter().for_each(|one| handle.command(Command::DialAddress(one)));
                }
                Err(error) => tracing::warn!(%address, %error, "cannot resolve an address"),
            }
        });
    }

    /// Dials a peer through one of these others, unless it is connected.
    pub fn dial_through(&self, peer: NodeId, relays: Vec<NodeId>) {
        self.command(Command::DialThrough(peer, relays));
    }

    /// A peer's rights; `None` if it is not connected.
    pub fn rights(&self, peer: NodeId) -> Option<Rights> {
        Some(self.shared.admitted_peers.find(peer)?.admitted.rights)
    }

    /// Closes all connections to a peer.
    pub fn disconnect(&self, peer: NodeId) {
        self.command(Command::Disconnect(peer, None));
    }

    /// Opens a stream to a peer: [`wire::API`](crate::wire::API) for a request to its API,
    /// [`wire::FILES`](crate::wire::FILES) for files, or [`wire::TASK`](crate::wire::TASK) for a
    /// task.
    ///
    /// # Errors
    /// If the peer is not connected or does not support the protocol.
    pub async fn open(&self, peer: NodeId, protocol: &'static str) -> Result<PeerStream, NetError> {
        let (answer, stream) = oneshot::channel();
        let command = Command::Open(peer, protocol, answer);
        self.commands.send(command).await.map_err(|_| NetError::Stopped)?;
        let stream = tokio::time::timeout(crate::model::limits::STREAM_TIMEOUT, stream).await;
        // Errors from the inside out: the stream's, a connection that closed meanwhile, the
        // timeout.
        match stream {
            Ok(Ok(stream)) => Ok(stream?.compat()),
            Ok(Err(_closed)) => Err(NetError::NotConnected),
            Err(_elapsed) => Err(NetError::Timeout),
        }
    }

    /// Sends queued messages, closes all connections and stops.
    pub async fn stop(&self) {
        // An error means that the network has already stopped.
        let _ = self.commands.send(Command::Stop).await;
        self.commands.closed().await;
    }

    fn command(&self, command: Command) {
        if self.commands.try_send(command).is_err() {
            let count = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
            if count.is_power_of_two() && !self.commands.is_closed() {
                tracing::warn!(dropped = count, "the network is overloaded; dropping commands");
            }
        }
    }
}
