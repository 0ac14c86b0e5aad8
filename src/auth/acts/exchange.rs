//! How a node gets the acts that it lacks from another one.
//!
//! Acts fall into 256 buckets by the first byte of their ids. A node sends the digest of each of
//! its buckets, and gets the acts of those that differ, a page at a time.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Acts, RECEIVED_MAX};
use crate::auth::act::{Act, ActError, Author, Envelope, WEIGHT_BYTES};
use crate::auth::credential::Credential;
use crate::auth::digest::Digest;
use crate::model::cbor;
use crate::model::id::MeshId;
use crate::model::time::WallTime;

/// Bytes after which a page ends.
const PAGE_BYTES: usize = 256 * 1024;

/// Asks for the acts that the sender may lack.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pull {
    /// The digest of the acts that count in each of the sender's buckets.
    buckets: Vec<Digest>,
    /// The [`Page::next`] of the previous answer.
    pub(crate) after: Option<Digest>,
}

/// Acts, as they are sent and stored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    /// The credentials of their signers. Those of earlier pages may be left out.
    pub(crate) authors: Vec<Credential>,
    pub(crate) acts: Vec<Envelope>,
    /// Where the next page begins, if there is one.
    pub(crate) next: Option<Digest>,
}

/// The digest of each bucket. `ids` are sorted.
pub(super) fn buckets(ids: impl Iterator<Item = Digest>) -> Vec<Digest> {
    let mut buckets = vec![Vec::new(); 256];
    ids.for_each(|id| buckets[usize::from(id.0[0])].extend(id.0));
    buckets.iter().map(|ids| Digest::of(&[ids])).collect()
}

impl Acts {
    /// The same on two nodes if the same acts count there.
    pub(crate) fn digest(&self) -> Digest {
        Digest::of(&self.buckets.iter().map(|bucket| &bucket.0[..]).collect::<Vec<_>>())
    }

    /// The request for the first page.
    pub(crate) fn pull(&self) -> Pull {
        Pull { buckets: self.buckets.clone(), after: None }
    }

    /// Answers another node.
    pub(crate) fn page(&self, pull: &Pull) -> Page {
        let differs = |id: &Digest| {
            let bucket = usize::from(id.0[0]);
            pull.buckets.get(bucket) != self.buckets.get(bucket)
        };
        let start = pull.after.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.entries.range((start, Bound::Unbounded));
        let mut page = Page::default();
        let mut authors = BTreeMap::new();
        let mut bytes = 0;
        for (id, entry) in rest.filter(|(id, entry)| entry.counts && differs(id)) {
            if let Some(author) = self.author(&entry.act)
                && authors.insert(author.id, author).is_none()
            {
                bytes += cbor::encode(&author.credential).len();
            }
            bytes += entry.act.envelope.bytes.len();
            page.acts.push(entry.act.envelope.clone());
            if bytes >= PAGE_BYTES {
                page.next = Some(*id);
                break;
            }
        }
        page.authors = authors.values().map(|author| author.credential.clone()).collect();
        page
    }
}

/// Acts that the mesh key or an admin has signed, on their way into [`Acts`]. They are added
/// together, so that a node does not enforce a ban that a later page makes void.
#[derive(Debug)]
pub(crate) struct Arrivals {
    mesh: MeshId,
    pub(super) authors: BTreeMap<Digest, Arc<Author>>,
    pub(super) acts: Vec<Act>,
    weight: usize,
}

impl Arrivals {
    pub(crate) fn new(mesh: MeshId) -> Self {
        Self { mesh, authors: BTreeMap::new(), acts: Vec::new(), weight: 0 }
    }

    /// Checks and adds the acts of a page.
    ///
    /// # Errors
    /// At the first act that no admin has signed, or if there are too many.
    pub(crate) fn receive(&mut self, page: Page, now: WallTime) -> Result<(), ActError> {
        page.authors.into_iter().try_for_each(|credential| self.add_author(credential))?;
        for envelope in page.acts {
            self.weight += envelope.weight();
            if self.weight > RECEIVED_MAX {
                return Err(ActError::Full(RECEIVED_MAX));
            }
            envelope.verify()?;
            self.add_act(envelope, now)?;
        }
        Ok(())
    }

    /// Adds a page from this node's disk. Its signatures were checked when it arrived. Acts whose
    /// author was on a damaged page are left out: other nodes have them.
    pub(crate) fn restore(&mut self, page: Page, arrived: WallTime) {
        page.authors.into_iter().for_each(|credential| _ = self.add_author(credential));
        page.acts.into_iter().for_each(|envelope| _ = self.add_act(envelope, arrived));
    }

    /// The ids of the authors so far.
    pub(crate) fn authors(&self) -> impl Iterator<Item = Digest> {
        self.authors.keys().copied()
    }

    fn add_author(&mut self, credential: Credential) -> Result<(), ActError> {
        if !self.authors.contains_key(&Author::id_of(&credential)) {
            let author = Author::verify(credential, self.mesh)?;
            self.weight += cbor::encode(&author.credential).len() / WEIGHT_BYTES;
            self.authors.insert(author.id, Arc::new(author));
        }
        Ok(())
    }

    fn add_act(&mut self, envelope: Envelope, arrived: WallTime) -> Result<(), ActError> {
        let act = Act::open(envelope, arrived)?;
        let signer = match act.token {
            Some(token) => self.authors.get(&token).map(|author| author.lineage.member.node.0),
            None => Some(self.mesh.0),
        };
        if signer != Some(act.envelope.signer.0) {
            return Err(ActError::NotAdmin);
        }
        self.acts.push(act);
        Ok(())
    }
}
