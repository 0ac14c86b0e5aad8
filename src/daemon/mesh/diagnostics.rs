//! Notes for the operator in `gpuvine status`: problems at the start, refused peers, peers at
//! their limits and, for a node that is joining, which addresses it has tried and why they
//! failed.

use std::collections::{BTreeMap, BTreeSet};

use libp2p::Multiaddr;

use crate::api::messages;
use crate::api::messages::EXPELLED_HERE;
use crate::model::compat::reasons::PeerRefusal;
use crate::model::id::{MeshId, NodeId};
use crate::net::Limit;

/// Maximum numbers of refusals (the latest for each peer) and of tried addresses.
const REFUSALS_MAX: usize = 10;
const TRIED_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Diagnostics {
    start: Vec<String>,
    refusals: Vec<(String, String)>,
    /// The limits that peers have reached, and how often; the latest [`REFUSALS_MAX`].
    limits: Vec<(Option<NodeId>, Limit, u64)>,
    joining: Option<Joining>,
    /// Whether a member says that this node was expelled from the mesh.
    is_expelled: bool,
}

/// State of a node that has never been admitted.
#[derive(Debug)]
struct Joining {
    mesh: MeshId,
    /// The members that the ticket names. If one of them refuses this node, it gives up.
    inviters: BTreeSet<NodeId>,
    /// The addresses that were tried, and why each failed.
    tried: BTreeMap<String, String>,
}

impl Diagnostics {
    /// `start`: problems that were found at the start. `joining`: for a node that has never been
    /// admitted, its mesh and the members that its ticket names.
    pub(crate) fn new(start: Vec<String>, joining: Option<(MeshId, BTreeSet<NodeId>)>) -> Self {
        let tried = BTreeMap::new();
        let joining = joining.map(|(mesh, inviters)| Joining { mesh, inviters, tried });
        Self { start, refusals: Vec::new(), limits: Vec::new(), joining, is_expelled: false }
    }

    /// Marks the node as admitted. Returns whether it was joining before.
    pub(crate) fn joined(&mut self) -> bool {
        self.joining.take().is_some()
    }

    /// Why the node is not a member yet; `None` if it is one.
    pub(crate) fn not_admitted(&self) -> Option<String> {
        let Joining { mesh, tried, .. } = self.joining.as_ref()?;
        Some(messages::not_admitted(*mesh, tried))
    }

    /// Records a failed dial. Returns the new status message if it has changed.
    pub(crate) fn failed(&mut self, tried: Vec<(Multiaddr, String)>) -> Option<String> {
        let before = self.not_admitted();
        let joining = self.joining.as_mut()?;
        for (address, why) in tried {
            let address = address.to_string();
            if joining.tried.len() < TRIED_MAX || joining.tried.contains_key(&address) {
                joining.tried.insert(address, why);
            }
        }
        self.not_admitted().filter(|now| Some(now) != before.as_ref())
    }

    /// Records that a peer refused this node.
    ///
    /// # Errors
    /// If the ticket names that peer, so that a joining node has to give up: the message for its
    /// user.
    pub(crate) fn refused_by(
        &mut self,
        peer: Option<NodeId>,
        address: &Multiaddr,
        why: &str,
    ) -> Result<(), String> {
        let is_inviter = |it: &&Joining| peer.is_some_and(|peer| it.inviters.contains(&peer));
        if let Some(Joining { mesh, .. }) = self.joining.as_ref().filter(is_inviter) {
            return Err(format!("not admitted to mesh {mesh}: {address}: {why}"));
        }
        self.is_expelled |= PeerRefusal::parse(why) == PeerRefusal::Expelled;
        self.refused(peer, address, why);
        Ok(())
    }

    /// Records that this node refused a peer.
    pub(crate) fn refused(&mut self, peer: Option<NodeId>, address: &Multiaddr, why: &str) {
        // Peers use a new port for each connection, so the id is the better name.
        let who = peer.map_or_else(|| address.to_string(), NodeId::short);
        self.refusals.retain(|(known, _)| *known != who);
        self.refusals.push((who, why.to_owned()));
        if self.refusals.len() > REFUSALS_MAX {
            self.refusals.remove(0);
        }
    }

    /// Records how often a peer has reached a limit; `None` stands for all strangers.
    pub(crate) fn limited(&mut self, peer: Option<NodeId>, limit: Limit, count: u64) {
        self.limits.retain(|known| (known.0, known.1) != (peer, limit));
        self.limits.push((peer, limit, count));
        if self.limits.len() > REFUSALS_MAX {
            self.limits.remove(0);
        }
    }

    /// Whether this node was expelled from the mesh.
    pub(crate) fn is_expelled(&self) -> bool {
        self.is_expelled
    }

    /// Forgets a refusal: this node and the peer have admitted each other meanwhile.
    pub(crate) fn linked(&mut self, peer: NodeId) {
        self.is_expelled = false;
        self.refusals.retain(|(known, _)| *known != peer.short());
    }

    /// All notes, the most important first.
    pub(crate) fn all(&self) -> impl Iterator<Item = String> {
        let refusals = self.refusals.iter().map(|(who, why)| format!("{who}: {why}"));
        let limits = self.limits.iter().map(|(peer, limit, count)| {
            let who = peer.map_or_else(|| "strangers".to_owned(), NodeId::short);
            match count {
                1 => format!("{who} {limit}"),
                _ => format!("{who} {limit} (at least {count} times)"),
            }
        });
        let expelled = self.is_expelled.then(|| EXPELLED_HERE.to_owned());
        self.start
            .iter()
            .cloned()
            .chain(expelled)
            .chain(self.not_admitted())
            .chain(refusals)
            .chain(limits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::testing::node;

    fn address(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    fn joining() -> Diagnostics {
        let joining = (MeshId([7; 32]), BTreeSet::from([node(1)]));
        Diagnostics::new(vec!["a database was set aside".into()], Some(joining))
    }

    #[test]
    fn a_node_that_joins_says_whom_it_tried_and_only_news_is_told() {
        let mut diagnostics = joining();
        assert!(diagnostics.not_admitted().unwrap().contains("no member found yet"));
        let tried = || vec![(address("/ip4/10.0.0.1/tcp/1"), "Connection refused".to_owned())];
        let told = diagnostics.failed(tried()).unwrap();
        assert!(told.contains("tried /ip4/10.0.0.1/tcp/1: Connection refused"), "{told}");
        assert_eq!(diagnostics.failed(tried()), None);
        assert!(diagnostics.joined());
        assert_eq!((diagnostics.failed(tried()), diagnostics.not_admitted()), (None, None));
        assert_eq!(diagnostics.all().count(), 1);
    }

    #[test]
    fn only_the_refusal_of_a_member_that_the_ticket_names_is_final() {
        let at = address("/ip4/10.0.0.1/tcp/1");
        let why = "its ticket expired";
        let mut diagnostics = joining();
        assert!(diagnostics.refused_by(Some(node(2)), &at, why).is_ok());
        diagnostics.refused(Some(node(1)), &at, "it belongs to mesh x");
        let told = diagnostics.refused_by(Some(node(1)), &at, why).unwrap_err();
        assert!(told.contains("its ticket expired"), "{told}");
        diagnostics.joined();
        assert!(diagnostics.refused_by(Some(node(1)), &at, why).is_ok());
    }

    /// Before the fix, `status` said that its ticket was refused long after it had joined with
    /// another one.
    #[test]
    fn a_refusal_is_forgotten_when_the_peer_is_admitted() {
        let mut diagnostics = Diagnostics::new(Vec::new(), None);
        let at = address("/ip4/10.0.0.1/tcp/1");
        let why = format!("refused by the other side: {}", crate::auth::AuthError::Expelled);
        diagnostics.refused_by(Some(node(2)), &at, &why).unwrap();
        assert!(diagnostics.is_expelled());
        diagnostics.refused(Some(node(3)), &at, "its ticket expired");
        diagnostics.linked(node(2));
        assert!(!diagnostics.is_expelled());
        let all: Vec<String> = diagnostics.all().collect();
        assert_eq!(all, [format!("{}: its ticket expired", node(3).short())]);
    }

    #[test]
    fn strangers_do_not_push_out_what_was_found_at_the_start() {
        let mut diagnostics = joining();
        for number in 0..50 {
            let at = address(&format!("/ip4/10.0.0.1/tcp/{number}"));
            diagnostics.refused(None, &at, "refused");
            diagnostics.refused(Some(node(9)), &at, &format!("refused at {number}"));
        }
        let all: Vec<String> = diagnostics.all().collect();
        assert_eq!((all.len(), all[0].as_str()), (12, "a database was set aside"));
        let same = all.iter().filter(|note| note.contains(&node(9).short())).count();
        assert_eq!(same, 1);
    }
}
