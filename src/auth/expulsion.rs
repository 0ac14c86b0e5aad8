//! Expulsions in the form that earlier versions know, too. Acts (`bans.rs`) do the same without the
//! mesh key, and for more machines.
//!
//! The founder signs each expulsion with the mesh key. Every member keeps all that it has heard of,
//! and tells those that connect to it. So an expelled machine is refused wherever one of them is.
//! Nothing ends an expulsion: a machine that was found again joins with a new identity.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::cbor;
use crate::model::id::{MeshId, NodeId};
use crate::model::signed::{Key, Signable, Signed};

/// Most expulsions of this form. Each connection begins with the list of them.
pub const EXPELLED_MAX: usize = 64;

/// The founder's statement that a machine is no member any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expulsion {
    /// The machine.
    pub node: NodeId,
}

impl Signable for Expulsion {
    const CONTEXT: &'static [u8] = b"gpuvine/expulsion/1\0";
}

/// An [`Expulsion`] with a field that earlier versions ignore, and pass on.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BesideAct {
    node: NodeId,
    /// An act says the same, and also which acts and invitees of the machine stay.
    has_act: bool,
}

impl Signable for BesideAct {
    const CONTEXT: &'static [u8] = Expulsion::CONTEXT;
}

/// The expulsion of a machine that an act expels, too.
pub(super) fn beside_act(key: &Key, node: NodeId) -> Option<Signed<Expulsion>> {
    cbor::decode(&cbor::encode(&key.sign(BesideAct { node, has_act: true }))).ok()
}

/// All expulsions that this member has heard of.
#[derive(Clone, Debug, Default)]
pub struct Expelled {
    known: BTreeMap<NodeId, Signed<Expulsion>>,
    new: Vec<NodeId>,
}

impl Expelled {
    /// Whether a machine is no member any more.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.known.contains_key(&node)
    }

    /// Whether a machine was expelled without an act. Nothing that it has signed counts then.
    pub(super) fn has_without_act(&self, node: NodeId) -> bool {
        self.known.get(&node).is_some_and(|it| cbor::decode::<BesideAct>(it.bytes()).is_err())
    }

    /// All machines of which that is true.
    pub(super) fn without_act(&self) -> Vec<NodeId> {
        self.known.keys().copied().filter(|node| self.has_without_act(*node)).collect()
    }

    /// All of them, to be told to others and stored.
    pub(super) fn list(&self) -> Vec<Signed<Expulsion>> {
        self.known.values().cloned().collect()
    }

    /// Those that were learnt since the last call.
    pub(super) fn take_new(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.new)
    }

    /// Adds those of this mesh. Returns whether there was a new one.
    pub(super) fn learn(&mut self, mesh: MeshId, told: Vec<Signed<Expulsion>>) -> bool {
        let before = self.known.len();
        for expulsion in told.into_iter().filter(|it| it.signer().0 == mesh.0) {
            let node = expulsion.value().node;
            if self.known.len() < EXPELLED_MAX && !self.contains(node) {
                self.known.insert(node, expulsion);
                self.new.push(node);
            }
        }
        self.known.len() > before
    }
}
