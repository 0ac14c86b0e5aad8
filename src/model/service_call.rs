//! The messages with which nodes find services and connect to them.
//!
//! They use task streams. The released `ToExecutor` cannot get a variant, so such a stream begins
//! with a data frame that contains an [`Ask`]. Earlier versions close it.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::cbor::is_default;
use super::id::{JobId, NodeId};
use super::service::Listing;
use super::signed::{Signable, Signed};
use super::task::TaskId;

/// Most services of one job.
pub(crate) const CALLED_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// To a home: start a replica. Answered with the ready ones, which are none after a while.
    Await { job: JobId, by: Claim },
    /// To a gate. After its answer, the stream carries the bytes of the connection.
    Connect {
        task: TaskId,
        owner: String,
        by: Claim,
        purpose: Purpose,
        /// See [`Intent::is_guest`].
        #[serde(default, skip_serializing_if = "is_default")]
        is_guest: bool,
        /// See [`Intent::is_reusable`].
        #[serde(default, skip_serializing_if = "is_default")]
        is_reusable: bool,
    },
    /// Both nodes send their [`Listings`].
    Exchange,
    /// From a home to a gate, which sends each `GateStatus`. A message of the home closes it.
    Follow { task: TaskId, secret: u64 },
}

/// The answer to [`Ask::Await`].
pub(crate) type Awaited = Result<Vec<(NodeId, TaskId)>, Refused>;

/// For whom a node calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Claim {
    /// A user of that machine.
    Account(String),
    Job(Signed<Pass>),
}

/// The statement of a job's submitter that the nodes of the job may call a service for its user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pass {
    pub(crate) account: String,
    /// The submitter's credential.
    pub(crate) proof: ByteBuf,
    /// Its owner and its name. Its nodes see the pass, so that must not open any other.
    pub(crate) service: (String, String),
    /// Whether the service is that of another user, and the job has no `--pass-key`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) withholds_key: bool,
}

impl Signable for Pass {
    const CONTEXT: &'static [u8] = b"gpuvine/pass/1\0";
}

/// What a connection is opened for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Intent {
    pub(crate) purpose: Purpose,
    /// Whether the caller passes on the request of somebody with a key. Such a connection never has
    /// the rights of the owner.
    #[serde(rename = "guest")]
    pub(crate) is_guest: bool,
    /// Whether the caller would like to send further requests, as `proxy/pool.rs` describes.
    #[serde(rename = "reusable")]
    pub(crate) is_reusable: bool,
}

impl From<Purpose> for Intent {
    fn from(purpose: Purpose) -> Self {
        Self { purpose, ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    /// The client is silent, so the server may speak first. Browsers open such connections ahead of
    /// time, which must not wake an HTTP service.
    Greeting,
    /// One HTTP request, which ends when its client leaves.
    Request,
    #[default]
    Session,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refused {
    Failing,
    NotAllowed,
    /// Another replica or home may accept the connection.
    NotHere,
    TooMany,
}

/// All versions of which a node is the home.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listings {
    /// A random number for each start of the daemon, and a count of the changes since then.
    pub(crate) edition: (u64, u64),
    pub(crate) versions: Vec<Listing>,
    /// Versions from before its restart, of which it does not know yet whether it still is the
    /// home.
    pub(crate) unconfirmed: Vec<JobId>,
    /// Other homes that it knows. In a large mesh, a node has no link to most of them.
    pub(crate) homes: Vec<NodeId>,
}

/// Begins the names of the variables that [`address_variable`] gives.
pub(crate) const ADDRESS_PREFIX: &str = "GPUVINE_SERVICE_";

/// The variable in which a job finds the address of a service.
pub(crate) fn address_variable(service: &str) -> String {
    format!("{ADDRESS_PREFIX}{}", service.to_uppercase().replace(['-', '.'], "_"))
}
