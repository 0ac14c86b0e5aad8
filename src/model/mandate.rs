//! Lets another node run a job for its user while the node that submitted it is off.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::cbor::{encode, is_default};
use super::id::{JobId, NodeId};
use super::notify::NotifyUrl;
use super::signed::{Key, Signable, Signed};
use super::task::TaskSpec;
use super::terms::{LeaseTerms, RequestTerms, Terms};

/// The node on which a job was submitted. It says whose job it is, whichever node is the home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Submitter {
    /// The node.
    pub node: NodeId,
    /// Whether its membership names the job's owner. Otherwise that is an account of this node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub in_mesh: bool,
    /// The terms of the job. They are here because released requests and leases cannot get fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub terms: Terms,
}

impl Submitter {
    /// The submitter of a job without special terms.
    pub fn new(node: NodeId, in_mesh: bool) -> Self {
        Self { node, in_mesh, terms: Terms::default() }
    }

    /// The terms of the job, if this is the submitter of a request.
    pub(crate) const fn request_terms(self) -> RequestTerms {
        RequestTerms {
            grace_secs: self.terms.grace_secs,
            ran_secs: self.terms.ran_secs,
            waited_mins: self.terms.waited_mins,
            is_element: self.terms.is_element,
            is_replica: self.terms.is_replica,
            checked: self.terms.checked,
            requirements: self.terms.requirements,
            avoided: self.terms.avoided,
            elements: self.terms.elements,
            run: self.terms.run,
        }
    }

    /// The terms of the job, if this is the submitter of a lease.
    pub(crate) const fn lease_terms(self) -> LeaseTerms {
        let Terms { grace_secs, protected_secs, gives_way, run, .. } = self.terms;
        LeaseTerms { grace_secs, protected_secs, gives_way, run }
    }

    /// Whether the job has agreed to give way.
    pub(crate) const fn is_preemptible(self) -> bool {
        self.terms.grace_secs.is_some()
    }

    /// Whether others need it in order to understand a request or a lease of this home.
    pub(crate) fn adds_to(&self, home: NodeId) -> bool {
        self.node != home || !is_default(&self.terms)
    }

    /// The node on which the job's owner is an account. `None` if a membership names the owner.
    pub(crate) fn account_on(self) -> Option<NodeId> {
        (!self.in_mesh).then_some(self.node)
    }
}

/// The statement of a job's submitter that the holders of the job's record may run it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mandate {
    /// The job.
    pub job: JobId,
    /// Its owner.
    pub owner: String,
    /// A hash of what it runs, so that a holder cannot run something else as its owner.
    #[serde(default, with = "serde_bytes")]
    command: [u8; 32],
    /// A hash of the URL for its notifications, so that a holder cannot make a node call another.
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Option::is_none")]
    url: Option<[u8; 32]>,
    /// A hash of its options as a service, so that a holder cannot make it replace another one.
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Option::is_none")]
    service: Option<[u8; 32]>,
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
    pub fn new(job: JobId, owner: String, command: &TaskSpec, secret: u64, proof: Vec<u8>) -> Self {
        Self {
            job,
            owner,
            command: hash(command),
            url: None,
            service: None,
            key: key(secret).id(),
            proof,
        }
    }

    /// Lets the job's home call this URL.
    pub(crate) fn with_url(self, url: Option<&NotifyUrl>, secret: u64) -> Self {
        Self { url: url.map(|url| hash_url(url, secret)), ..self }
    }

    /// Lets the job's home list it as the service with this digest.
    pub(crate) fn with_service(self, service: Option<[u8; 32]>) -> Self {
        Self { service, ..self }
    }

    /// Whether the job's home may call this URL.
    pub(crate) fn has_url(&self, url: &NotifyUrl, secret: u64) -> bool {
        self.url == Some(hash_url(url, secret))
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

    /// The mandate, if this node may use it for this job and command.
    pub fn valid_for(
        &self,
        job: JobId,
        command: &TaskSpec,
        home: NodeId,
    ) -> Option<&Signed<Mandate>> {
        self.borne_by(job, home).filter(|mandate| mandate.value().command == hash(command))
    }

    /// The mandate, if this node may list the job as this service.
    #[cfg(feature = "daemon")]
    pub(crate) fn valid_for_service(
        &self,
        job: JobId,
        service: [u8; 32],
        home: NodeId,
    ) -> Option<&Signed<Mandate>> {
        self.borne_by(job, home).filter(|mandate| mandate.value().service == Some(service))
    }

    fn borne_by(&self, job: JobId, home: NodeId) -> Option<&Signed<Mandate>> {
        let mandate = self.mandate.value();
        let is_bearer = self.bearer.signer() == mandate.key && self.bearer.value().0 == home;
        (is_bearer && mandate.job == job).then_some(&self.mandate)
    }
}

/// Covers what decides which code runs. It names each field, so that a version with more fields
/// gets the same hash. The carried results and edits change from attempt to attempt.
fn hash(command: &TaskSpec) -> [u8; 32] {
    let TaskSpec { args, env, chdir, stdin, packages, installer, .. } = command;
    let files = command.files.as_ref().map(|files| (files.manifest, &files.folder));
    let data: Vec<_> = command.data.iter().map(|it| (it.manifest, &it.address, &it.path)).collect();
    let image = command.image.as_ref().map(|image| &image.name);
    let carries = command.carried.is_some();
    let all = (args, env, chdir, stdin, files, data, packages, installer, image, carries);
    Sha256::digest(encode(&all)).into()
}

/// Includes the secret of the record: executors see a mandate, and must not guess the URL from it.
fn hash_url(url: &NotifyUrl, secret: u64) -> [u8; 32] {
    Sha256::digest(encode(&(url, secret))).into()
}

fn key(secret: u64) -> Key {
    let hash = Sha256::new().chain_update("gpuvine mandate").chain_update(secret.to_le_bytes());
    Key::from_seed(&hash.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mandate_counts_only_for_its_job_and_command_and_for_nodes_that_know_the_secret() {
        let [laptop, home, executor] = [1, 2, 3].map(|seed| Key::from_seed(&[seed; 32]));
        let [job, other] = [7, 8].map(JobId::from_bits);
        let command = TaskSpec { args: vec![b"train".to_vec().into()], ..TaskSpec::default() };
        let mandate = laptop.sign(Mandate::new(job, "ada".into(), &command, 42, Vec::new()));
        let presented = Presented::new(mandate.clone(), 42, home.id());
        assert_eq!(presented.valid_for(job, &command, home.id()), Some(&mandate));
        assert_eq!(presented.valid_for(other, &command, home.id()), None);
        assert_eq!(presented.valid_for(job, &command, executor.id()), None);
        assert_eq!(presented.valid_for(job, &TaskSpec::default(), home.id()), None);
        let guessed = Presented::new(mandate, 43, executor.id());
        assert_eq!(guessed.valid_for(job, &command, executor.id()), None);
    }
}
