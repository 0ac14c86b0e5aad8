//! Ids of nodes, meshes, jobs and GPUs, and counters that only grow.
//!
//! A node's id is its ed25519 public key. It is shown as the key's libp2p peer id
//! (<https://github.com/libp2p/specs/blob/master/peer-ids/peer-ids.md>), so that it looks the same
//! in tables and in multiaddresses.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Start of the peer id of an ed25519 key: an identity multihash of a protobuf public key.
const PEER_ID_PREFIX: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

/// A node: the ed25519 public key of its identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// A mesh: the ed25519 public key of its founder.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MeshId(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// The text is not an id.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("`{0}` is not an id")]
pub struct ParseIdError(String);

impl NodeId {
    /// The bytes of the libp2p peer id of this key.
    pub fn to_peer_id_bytes(self) -> [u8; 38] {
        let mut bytes = [0; 38];
        bytes[..6].copy_from_slice(&PEER_ID_PREFIX);
        bytes[6..].copy_from_slice(&self.0);
        bytes
    }

    /// The node with this peer id; `None` if its key is not an ed25519 key.
    pub fn from_peer_id_bytes(bytes: &[u8]) -> Option<Self> {
        let key = bytes.strip_prefix(&PEER_ID_PREFIX)?;
        Some(Self(key.try_into().ok()?))
    }

    /// The id half the ring ahead for 0, a quarter for 1, an eighth for 2, and so on.
    pub fn plus(self, halvings: u8) -> Self {
        let mut bytes = self.0;
        let mut carry = 0x80_u8 >> (halvings % 8);
        for byte in bytes[..=usize::from(halvings / 8)].iter_mut().rev() {
            let (sum, more) = byte.overflowing_add(carry);
            *byte = sum;
            carry = u8::from(more);
        }
        Self(bytes)
    }

    /// The last eight characters of the id, for logs and tables.
    pub fn short(self) -> String {
        let text = self.to_string();
        text[text.len() - 8..].to_owned()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&bs58::encode(self.to_peer_id_bytes()).into_string())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

/// Decodes an id. The time for that grows with the square of the length, so long texts are refused.
fn from_base58(text: &str) -> Option<Vec<u8>> {
    bs58::decode(Some(text).filter(|text| text.len() <= 128)?).into_vec().ok()
}

impl FromStr for NodeId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        from_base58(text)
            .and_then(|bytes| Self::from_peer_id_bytes(&bytes))
            .ok_or_else(|| ParseIdError(text.to_owned()))
    }
}

impl fmt::Display for MeshId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&bs58::encode(self.0).into_string())
    }
}

impl fmt::Debug for MeshId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for MeshId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        from_base58(text)
            .and_then(|bytes| bytes.try_into().ok())
            .map(Self)
            .ok_or_else(|| ParseIdError(text.to_owned()))
    }
}

/// Length of a job id.
pub const JOB_ID_CHARS: usize = 12;

/// Length of [`JobId::number`].
const JOB_NUMBER_CHARS: usize = 10;

/// Splits a user's text for an element of an array into that for the array and the index: `JOB.7`,
/// as in Slurm `JOB_7`, or [`JobId::element_number`].
pub fn split_element(text: &str) -> Option<(&str, u32)> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let (array, index) = match is_number {
        true => text.split_at_checked(JOB_NUMBER_CHARS)?,
        false => text.rsplit_once(['.', '_'])?,
    };
    Some((array, index.parse().ok()?))
}

/// The text for the array of an element. The text for any other job stays as it is.
#[cfg(feature = "daemon")]
pub(crate) fn whole_job(text: &str) -> &str {
    split_element(text).map_or(text, |(array, _)| array)
}

/// Crockford's base 32 in lower case. It has no i, l, o or u, so ids can be read aloud.
const JOB_ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// They take some 20 microseconds.
const SECRET_ROUNDS: u32 = 256;

/// A job, unique in the mesh: 60 random bits, shown as 12 characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(u64);

impl JobId {
    /// The job with the lower 60 of these bits.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits & ((1 << 60) - 1))
    }

    /// The job whose record has this secret. So nodes can tell its record from a forged one.
    pub fn from_secret(secret: u64) -> Self {
        // Everybody sees the ids of jobs. The rounds make it costly to find a secret by trying.
        let mut hash = Sha256::new().chain_update("gpuvine job").chain_update(secret.to_le_bytes());
        for _ in 0..SECRET_ROUNDS {
            hash = Sha256::new().chain_update(hash.finalize());
        }
        Self::from_bits(hash.finalize().first_chunk().map_or(0, |bits| u64::from_le_bytes(*bits)))
    }

    /// The 60 bits.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// A decimal number for programs that parse `SLURM_JOB_ID`. It has ten digits and fits into 31
    /// bits. Its low bits are random, because libraries derive ports from them.
    pub const fn number(self) -> u32 {
        const LOW_30_BITS: u32 = (1 << 30) - 1;
        1 << 30 | (self.0 as u32 & LOW_30_BITS)
    }

    /// What an element of this array sees as `SLURM_JOB_ID`: the number of the array, followed by
    /// the index. It has only digits, because scripts derive ports from the last four.
    pub fn element_number(self, index: u32) -> String {
        format!("{}{index}", self.number())
    }

    /// Whether a user's text refers to this job: its number, its id or the start of its id.
    pub fn is_meant_by(self, text: &str) -> bool {
        let id = self.to_string();
        let starts = id.get(..text.len()).is_some_and(|start| start.eq_ignore_ascii_case(text));
        !text.is_empty() && (starts || text.parse() == Ok(self.number()))
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text: String = (0..JOB_ID_CHARS)
            .rev()
            .map(|digit| char::from(JOB_ALPHABET[(self.0 >> (5 * digit) & 31) as usize]))
            .collect();
        f.pad(&text)
    }
}

impl fmt::Debug for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for JobId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let wrong = || ParseIdError(text.to_owned());
        if text.len() != JOB_ID_CHARS {
            return Err(wrong());
        }
        let mut bits = 0;
        for byte in text.to_ascii_lowercase().bytes() {
            let digit = JOB_ALPHABET.iter().position(|known| *known == byte).ok_or_else(wrong)?;
            bits = bits << 5 | digit as u64;
        }
        Ok(Self(bits))
    }
}

/// Defines a counter that only grows.
macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
            Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The next number. It saturates, because a malicious peer may send the largest.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter!(
    /// Number of one try to run a job, from 1. A job has at most one living attempt.
    Attempt
);
counter!(
    /// Number of a daemon start of a node. It is stored on disk.
    Incarnation
);
counter!(
    /// How often one GPU was leased. A grant is valid only for the number that it names.
    LeaseSeq
);
counter!(
    /// Number of a controller's leadership. It only grows.
    Term
);
counter!(
    /// Version of a node's report within one incarnation.
    Version
);

/// Names a [`TaskSpec`](crate::model::task::TaskSpec): the SHA-256 of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SpecHash(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// A GPU's UUID as reported by its driver (`GPU-...`, `MIG-...`), or a simulated one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GpuUuid(pub String);

/// The start of the UUID of each simulated GPU.
#[cfg(feature = "daemon")]
pub(crate) const SIMULATED_GPU: &str = "GPU-sim-";

impl GpuUuid {
    /// Whether it is a MIG slice of a GPU. CUDA finds those only by their UUID, and each process
    /// can use only one.
    pub fn is_slice(&self) -> bool {
        self.0.starts_with("MIG-")
    }

    /// What follows `GPU-` or `MIG-` in the made-up UUID of a GPU that does not report its own.
    pub(crate) const NAMELESS: &str = "unknown-";

    /// Whether it is such a made-up UUID.
    pub(crate) fn is_nameless(&self) -> bool {
        self.0.get(4..).is_some_and(|rest| rest.starts_with(Self::NAMELESS))
    }
}

impl fmt::Display for GpuUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A controller and its term. Nodes follow the highest that they have heard of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Leadership {
    /// The term.
    pub term: Term,
    /// The controller. Two halves of a split mesh can claim the same term; the higher id wins.
    pub controller: NodeId,
}

/// A job's place in the queue. The first controller that sees the job assigns it, and the home
/// keeps it. So the queue depends on no wall clock, and a failover does not reorder it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct OrderKey {
    /// The term of the controller that assigned it.
    pub term: Term,
    /// The position within the term.
    pub seq: u64,
}

/// An id or a time as text: in JSON it is easier to use than bytes or a number.
pub(crate) mod as_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(id: &impl Display, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>, T>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
    {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_on_the_ring_carry_and_go_around() {
        let mut bytes = [0xff; 32];
        bytes[31] = 0;
        assert_eq!(NodeId(bytes).plus(0).0[..2], [0x7f, 0xff]);
        assert_eq!(NodeId(bytes).plus(15).0[..3], [0, 0, 0xff]);
        assert_eq!(NodeId(bytes).plus(255).0[30..], [0xff, 1]);
    }

    #[test]
    fn a_node_id_reads_as_a_peer_id_and_back() {
        let id = NodeId([7; 32]);
        assert!(id.to_string().starts_with("12D3KooW"), "{id}");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("12D3KooWnonsense".parse::<NodeId>().is_err());
    }

    #[test]
    fn a_job_id_reads_back_and_wrong_ones_are_named() {
        let id = JobId::from_bits(0x0123_4567_89ab_cdef);
        assert_eq!(id.to_string().len(), JOB_ID_CHARS);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("xyz".parse::<JobId>(), Err(ParseIdError("xyz".into())));
        assert!("uuuuuuuuuuuu".parse::<JobId>().is_err());
    }

    #[test]
    fn a_job_is_meant_by_its_number_and_by_the_beginning_of_its_id() {
        for bits in [0, 1, 4_095, u64::MAX, 0x0123_4567_89ab_cdef] {
            let id = JobId::from_bits(bits);
            let number = id.number().to_string();
            assert_eq!(number.len(), 10);
            assert!(number.parse::<i32>().is_ok(), "{number}");
            assert_eq!(u64::from(id.number()) % 4_096, bits % 4_096);
            assert!(id.is_meant_by(&number) && !id.is_meant_by(&number[..9]));
            assert!(id.is_meant_by(&id.to_string()[..3].to_uppercase()));
            assert!(!id.is_meant_by("") && !id.is_meant_by(&format!("{id}0")));
        }
    }

    #[test]
    fn an_element_has_several_names() {
        let number = JobId::from_bits(7).element_number(42);
        assert_eq!(number, "107374183142");
        assert_eq!(split_element(&number), Some(("1073741831", 42)));
        assert_eq!(split_element("1073741831_42"), Some(("1073741831", 42)));
        assert_eq!(split_element("my_sweep.7"), Some(("my_sweep", 7)));
        for other in ["", "812", "1073741831", "sweep", "sweep_a", "sweep."] {
            assert_eq!(split_element(other), None, "{other}");
        }
    }
}
