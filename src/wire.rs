//! The wire protocols: their names, versions, limits and encoding.
//!
//! | protocol | where | what |
//! | --- | --- | --- |
//! | [`ADMIT`] | first substream of every connection | admission, before anything else |
//! | [`LINK`] | one substream each way, for as long as the link lasts | [`Message`]s |
//! | [`TASK`] | one substream for each task or request about tasks | [`task`] frames |
//! | [`FILES`] | one substream for each transfer | [`task`] frames: the files of a job |
//! | [`API`] | one substream for each request | HTTP/1.1: requests about the jobs of a home |
//! | [`PRESENCE`] | one substream for each request | [`Presence`]: is the peer still there? |
//! | `OBSERVED` | one substream for each address | where the sender sees the receiver |
//! | [`gossip_topic`] | gossipsub | [`Gossip`] |
//!
//! A change of meaning gets a new version in the protocol's name. A peer that does not know it
//! rejects it when the substream is negotiated.
//!
//! [`Message`]: crate::core::mesh::message::Message
//! [`Gossip`]: crate::core::mesh::message::Gossip
//! [`Presence`]: crate::core::mesh::duplicate::Presence

pub mod codec;
#[cfg(feature = "daemon")]
pub(crate) mod short_path;
#[cfg(feature = "daemon")]
pub(crate) mod stream;
pub mod task;

use crate::model::id::MeshId;

/// The admission protocol.
pub const ADMIT: &str = "/gpuvine/admit/1";

/// The protocol of links.
pub const LINK: &str = "/gpuvine/link/1";

/// The protocol of task streams.
pub const TASK: &str = "/gpuvine/task/1";

/// The protocol of requests to another node's API.
pub const API: &str = "/gpuvine/api/1";

/// The protocol by which executors get the files of jobs.
pub const FILES: &str = "/gpuvine/files/1";

/// The protocols that carry files, each with its name if the stream consists of zstd blocks.
#[cfg(feature = "daemon")]
pub(crate) const WITH_ZSTD: [(&str, &str); 2] =
    [(API, "/gpuvine/api/1/zstd"), (FILES, "/gpuvine/files/1/zstd")];
/// The protocol that checks whether a peer is still there.
pub const PRESENCE: &str = "/gpuvine/presence/1";

/// The protocol that tells a peer at which address it is seen.
#[cfg(feature = "daemon")]
pub(crate) const OBSERVED: &str = "/gpuvine/observed/1";

/// The gossipsub topic of a mesh.
pub fn gossip_topic(mesh: MeshId) -> String {
    format!("/gpuvine/{mesh}/1")
}
