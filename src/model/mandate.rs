//! Lets another node run a job for its user while the node that submitted it is off.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::cbor::is_default;
use super::id::{JobId, NodeId};
use super::signed::{Key, Signable, Signed};

/// The node on which a job was submitted. It says whose job it is, whichever node is the home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Submitter {
    /// The node.
    pub node: NodeId,
    /// Whether its membership names the job's owner. Otherwise that is an account of this node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub in_mesh: bool,
}

/// The statement of a job's submitter that the holders of the job's record may run it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mandate {
    /// The job.
    pub job: JobId,
    /// Its owner.
    pub owner: String,
    /// The public half of a key that follows from the secret of the record. Executors see a mandate
    /// but not that secret, so they cannot use the mandate themselves.
    pub key: NodeId,
    /// The submitter's credential. Executors may never have met it.
    #[serde(with = "serde_bytes")]
    pub proof: Vec<u8>,
}

impl Signable for Mandate {
    const CONTEXT: &'static [u8] = b"gpuvine/mandate/1\0";
}

/// Names the home that presents a mandate. Signed with [`Mandate::key`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Bearer(NodeId);

impl Signable for Bearer {
    const CONTEXT: &'static [u8] = b"gpuvine/bearer/1\0";
}

/// A mandate as a home presents it to an executor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Presented {
    mandate: Signed<Mandate>,
    bearer: Signed<Bearer>,
}

impl Mandate {
    /// The mandate for a job whose record has this secret.
    pub fn new(job: JobId, owner: String, secret: u64, proof: Vec<u8>) -> Self {
        Self { job, owner, key: key(secret).id(), proof }
    }

    /// Whether it is for the job whose record has this secret.
    pub fn is_for(&self, job: JobId, secret: u64) -> bool {
        self.job == job && self.key == key(secret).id()
    }
}

impl Presented {
    /// Binds a mandate to the home that presents it.
    pub fn new(mandate: Signed<Mandate>, secret: u64, home: NodeId) -> Self {
        Self { mandate, bearer: key(secret).sign(Bearer(home)) }
    }

    /// The mandate, if this node may use it for this job.
    pub fn valid_for(&self, job: JobId, home: NodeId) -> Option<&Signed<Mandate>> {
        let mandate = self.mandate.value();
        let is_bearer = self.bearer.signer() == mandate.key && self.bearer.value().0 == home;
        (is_bearer && mandate.job == job).then_some(&self.mandate)
    }
}

fn key(secret: u64) -> Key {
    let hash = Sha256::new().chain_update("gpuvine mandate").chain_update(secret.to_le_bytes());
    Key::from_seed(&hash.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mandate_counts_only_for_its_job_and_for_nodes_that_know_the_secret() {
        let [laptop, home, executor] = [1, 2, 3].map(|seed| Key::from_seed(&[seed; 32]));
        let [job, other] = [7, 8].map(JobId::from_bits);
        let mandate = laptop.sign(Mandate::new(job, "ada".into(), 42, Vec::new()));
        let presented = Presented::new(mandate.clone(), 42, home.id());
        assert_eq!(presented.valid_for(job, home.id()), Some(&mandate));
        assert_eq!(presented.valid_for(other, home.id()), None);
        assert_eq!(presented.valid_for(job, executor.id()), None);
        let guessed = Presented::new(mandate, 43, executor.id());
        assert_eq!(guessed.valid_for(job, executor.id()), None);
    }
}
