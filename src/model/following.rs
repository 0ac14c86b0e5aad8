//! What the node that submitted a job and the always-on home of that job say to each other.
//!
//! The submitter keeps a copy of the job's record, so that its users see and use the job as if it
//! were there. It has no vote.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::cbor::is_default;
use super::id::Attempt;
use super::renewal::Renewal;
use super::replica::{Ballot, Replica};
use super::terms::Notice;

/// Most wishes in one message. Later ones follow when these are fulfilled.
pub const WISHES_MAX: usize = 256;

/// A change of a job that its user wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wish {
    /// Cancel the job, or one element of it.
    Cancel {
        /// The index of the element.
        element: Option<u32>,
        /// Skips the grace period.
        now: bool,
    },
    /// Hold the job, or release it.
    Hold(bool),
}

/// A message between the submitter of a job and a holder of its record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Submitter to holder: what is new? If the sender is still the home, the holder replaces it.
    Ask {
        /// The write that the sender knows.
        known: Option<Ballot>,
        /// The changes that were not confirmed yet. Their numbers only grow. A former home
        /// repeats its cancellations with the number 0.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        wishes: Vec<(u64, Wish)>,
        /// For an array: how many of its first batches the sender knows to have ended.
        #[serde(default, skip_serializing_if = "is_default")]
        batches: u64,
    },
    /// Home to submitter: these batches of an array have ended. The array's record does not say
    /// how each element did.
    Batches {
        /// Their records, encoded.
        records: ByteBuf,
        /// How many batches come before the first one of this answer that has not ended.
        first_open: Option<u64>,
        /// In an answer: how many batches come before those of the next answer.
        next: Option<u64>,
        /// Whether to ask for those now.
        has_more: bool,
    },
    /// Holder to submitter: the record. The home sends it after each write.
    Record {
        /// The write.
        ballot: Ballot,
        /// Its value, unless the submitter knows it.
        replica: Option<Box<Replica>>,
        /// The number of the latest wish that it includes.
        wished: u64,
        /// Whether this answers [`Message::Ask`] with the end, or from the present home.
        is_answer: bool,
    },
    /// Home to submitter: why the job waits, or what else users should know. Encoded, so that a
    /// reason of a later version does not make the message unreadable.
    Remark(ByteBuf),
    /// Carries a later control message. Only `compat/messages.rs` uses this variant.
    Notice(Attempt, Notice),
    /// Carries a later control message, too.
    Renewal(Renewal),
    /// Holder to submitter: it has no record of the job.
    Unknown {
        /// As in the question.
        known: Option<Ballot>,
        /// Whether the job has ended long ago.
        has_ended: bool,
    },
}
