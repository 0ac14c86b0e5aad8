//! The limits on what a peer may send, and their reasons.

use std::time::Duration;

/// Most ended jobs that a home remembers. The oldest are forgotten.
pub const ENDED_MAX: usize = 10_000;

/// Bytes of one message on a link. Enough for a page of reports (256 KiB), and for 256 requests
/// with their refusals.
pub const LINK_FRAME_MAX: usize = 1024 * 1024;

/// Bytes of one gossip message. Enough for a report of 128 GPUs.
pub const GOSSIP_MAX: usize = 128 * 1024;

/// Bytes of the first message on a connection. Enough for a chain of eight credentials of 1 KiB.
pub const ADMIT_MAX: usize = 32 * 1024;

/// Nesting depth of a message. Ours have at most a dozen levels.
pub const DEPTH_MAX: usize = 64;

/// Bytes of a message that count as one unit of work: about one report, and so one signature. A
/// smaller message counts as one unit too.
#[doc(hidden)]
pub const WORK_BYTES: usize = 2 * 1024;

/// Units of work that a refused proof of membership costs its sender.
#[doc(hidden)]
pub const BAD_PROOF_WORK: u32 = 16;

/// Units of work from one peer's links that are handled per second. Above that, reading pauses, and
/// the peer queues its messages and drops what does not fit. A home that runs 200 short tasks per
/// second sends 1,600.
pub const LINK_RATE: u32 = 4_000;

/// Units of work from one peer's links that are handled in one burst.
pub const LINK_BURST: u32 = 8_000;

/// Messages from one peer's links that wait for the event loop; together they have at most
/// [`LINK_FRAME_MAX`] bytes. So the messages of other peers never wait long.
#[doc(hidden)]
pub const UNHANDLED_MAX: usize = 64;

/// Units of work from one peer's gossip per second. Above that, its gossip is
/// dropped, and other peers or repair bring the reports. Gossipsub keeps each message for 25 s.
#[doc(hidden)]
pub const GOSSIP_RATE: u32 = 512;

/// The burst of [`GOSSIP_RATE`].
#[doc(hidden)]
pub const GOSSIP_BURST: u32 = 2_048;

/// Invalid proofs of membership on one peer's links per second. Above that, it is
/// disconnected. An honest peer sends a few with each repair, if it has not heard yet that a ticket
/// was used twice.
#[doc(hidden)]
pub const FAULT_RATE: u32 = 16;

/// The burst of [`FAULT_RATE`].
#[doc(hidden)]
pub const FAULT_BURST: u32 = 256;

/// How long a peer that was disconnected for its faults may not connect.
#[doc(hidden)]
pub const BARRED_FOR: Duration = Duration::from_secs(60);

/// Bytes of large frames and of requests that may be arriving on all streams that one peer has
/// opened: ten of the largest frames. The stream of a further one is closed. Frames of input and
/// output do not count.
#[doc(hidden)]
pub const UNFINISHED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Bytes that a connection can make this node buffer before it is admitted.
#[doc(hidden)]
pub const UNADMITTED_BYTES_MAX: usize = 2 * ADMIT_MAX;

/// Messages that wait for one slow peer. Further messages are dropped and counted. SWIM, repair and
/// repeated requests tolerate that.
pub const LINK_QUEUE_MAX: usize = 1_024;

/// Bytes that wait for one slow peer; see [`LINK_QUEUE_MAX`].
pub const LINK_QUEUE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// How long each side of a connection may take to identify itself.
pub const ADMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long setting up a connection may take in total.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection is closed if the other side acknowledges nothing for this long, for example because
/// a cable was pulled. The kernel would wait 15 minutes, and neither side would dial again before.
pub const LINK_SILENCE: Duration = Duration::from_secs(10);

/// A connection that is idle for this long is probed.
pub const LINK_PROBE: Duration = Duration::from_secs(4);

/// [`LINK_SILENCE`] of a QUIC connection through a punched hole. It breaks when
/// one of the routers gets a new address, and a relay can replace it at once.
#[doc(hidden)]
pub const PUNCHED_SILENCE: Duration = Duration::from_secs(4);

/// [`LINK_PROBE`] of such a connection.
#[doc(hidden)]
pub const PUNCHED_PROBE: Duration = Duration::from_secs(1);

/// How long opening a stream on an existing connection may take.
pub const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connected peer may take to confirm that it is running, when another machine connects
/// with its identity. A restarted daemon waits this long if its old connection was not closed.
pub const PRESENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes of a presence statement, with an address.
pub const PRESENCE_MAX: usize = 2 * 1024;

/// Incoming connections that are being set up. A further one replaces an old one.
pub const PENDING_IN_MAX: u32 = 128;

/// Places that four addresses keep each when they compete for all of [`PENDING_IN_MAX`].
#[deprecated = "one address may use all places that no other address needs"]
pub const PENDING_PER_ADDRESS_MAX: usize = 32;

/// Connections with all peers.
pub const CONNECTIONS_MAX: u32 = 1_024;

/// Connections with one peer. Both sides may dial twice at the same time.
pub const PER_PEER_MAX: u32 = 4;

/// Links that one peer may open: one on each connection, and a previous one whose end was not
/// noticed yet.
pub const LINKS_IN_MAX: usize = 2 * PER_PEER_MAX as usize;

/// Task streams that one peer may open.
pub const TASK_STREAMS_MAX: usize = 1_024;

/// Requests that one peer may have open at this node's API. Each may follow the output of a job.
pub const API_STREAMS_MAX: usize = 256;

/// Streams on which one peer may get files: one for each task that starts there.
pub const FILES_STREAMS_MAX: usize = 64;

/// Streams on which one peer may ask whether this node is still running. They do not count as task
/// streams, because a refusal looks as if the node were gone.
pub const PRESENCE_STREAMS_MAX: usize = 16;

/// Connections that this node relays for one peer. Enough for a fully linked mesh in which that
/// peer reaches only this node. Further ones are refused, and the peer tries another relay.
pub const RELAYED_PER_PEER_MAX: usize = 64;

/// Connections that this node relays in total: all pairs of 64 nodes that reach only this one.
pub const RELAYED_MAX: usize = 2_048;

/// Streams on one connection: the task streams and requests of both sides, relayed connections,
/// links, gossip and others. If there is one more, yamux closes the whole connection.
pub const STREAMS_MAX: usize =
    2 * (TASK_STREAMS_MAX + API_STREAMS_MAX + FILES_STREAMS_MAX + RELAYED_PER_PEER_MAX) + 64;

/// Unread bytes in one QUIC stream. 512 streams that nobody reads fit into [`QUIC_WINDOW`].
pub const QUIC_STREAM_WINDOW: u32 = 2 * 1024 * 1024;

/// Unread bytes in one QUIC connection. Yamux allows 1 GiB as well.
pub const QUIC_WINDOW: u32 = 1024 * 1024 * 1024;

/// Nodes in a directory. If it is full, new nodes are ignored until dead ones are removed.
pub const NODES_MAX: usize = 16_384;
