//! What other nodes have proven, and what follows from that for the jobs that they send.

use std::collections::BTreeMap;

use super::{Action, Principal, Rights};
use crate::model::id::NodeId;
use crate::model::mandate::Submitter;

/// Most nodes whose rights are stored. Further nodes may do nothing.
const PEERS_MAX: usize = crate::model::limits::NODES_MAX;

/// The rights of the nodes that have proven them.
#[derive(Clone, Debug)]
pub struct PeerRights {
    /// Each with the user that its membership names. At most [`PEERS_MAX`].
    proven: BTreeMap<NodeId, (Rights, Option<String>)>,
    unproven: Rights,
}

impl PeerRights {
    /// Creates an empty table. Nodes that are not in it have the rights `unproven`.
    pub fn new(unproven: Rights) -> Self {
        Self { proven: BTreeMap::new(), unproven }
    }

    /// Stores the rights of a node, and the user that its membership names. Returns whether they
    /// changed.
    pub fn insert(&mut self, node: NodeId, rights: Rights, user: Option<String>) -> bool {
        let is_full = self.proven.len() >= PEERS_MAX && !self.proven.contains_key(&node);
        let proven = (rights, user);
        if is_full || self.proven.get(&node) == Some(&proven) {
            return false;
        }
        self.proven.insert(node, proven);
        true
    }

    /// The user that a node's membership names.
    pub fn user(&self, node: NodeId) -> Option<&str> {
        self.proven.get(&node)?.1.as_deref()
    }

    /// Forgets a node.
    pub fn forget(&mut self, node: NodeId) {
        self.proven.remove(&node);
    }

    /// Whether a node may do something.
    pub fn may(&self, node: NodeId, action: Action<'_>) -> bool {
        let rights = self.proven.get(&node).map_or(self.unproven, |(rights, _)| *rights);
        Principal::Peer(node, rights).may(action)
    }

    /// Whether a node is not known to be a member. The rights of a member are never all false.
    pub(crate) fn is_stranger(&self, node: NodeId) -> bool {
        self.proven.get(&node).map_or(self.unproven, |(rights, _)| *rights) == Rights::NONE
    }

    /// Whether a node is a member that may neither run tasks nor submit, as a temporary node is.
    pub(crate) fn lacks_roles(&self, node: NodeId) -> bool {
        let proven = self.proven.get(&node).map(|(rights, _)| *rights);
        proven.is_some_and(|rights| rights != Rights::NONE && !rights.node && !rights.submit)
    }

    /// Whether a node may be the controller. A new node hears of the controller before it knows
    /// what that has proven.
    pub fn may_lead(&self, node: NodeId) -> bool {
        self.proven.get(&node).is_none_or(|(rights, _)| rights.node)
    }

    /// Whether a node may be the home of jobs: of its own, or of those that others hand over.
    pub(crate) fn may_keep_jobs(&self, node: NodeId) -> bool {
        self.may(node, Action::Submit) || self.may(node, Action::RunTasks)
    }

    /// Whether a home may say that a job of this owner was submitted there. A submitter speaks only
    /// for the user that its membership names, and only nodes that run tasks speak for others.
    pub(crate) fn may_speak_for(
        &self,
        home: NodeId,
        submitter: Option<Submitter>,
        owner: &str,
    ) -> bool {
        match submitter {
            Some(submitter) if submitter.node != home => self.may(home, Action::RunTasks),
            _ => {
                let in_mesh = submitter.is_some_and(|submitter| submitter.in_mesh);
                let is_owner = self.user(home).map_or(!in_mesh, |user| user == owner);
                self.may(home, Action::Submit) && is_owner
            }
        }
    }

    /// Whether the memberships of two nodes name the same user.
    pub(crate) fn has_same_user(&self, one: NodeId, other: NodeId) -> bool {
        self.user(one).is_some() && self.user(one) == self.user(other)
    }

    /// Whether the node `to` may become the home of a job of the node `from`. Others then run it
    /// for its `owner`, so that must be the user whom their memberships name, if they name one.
    pub fn may_hand_over(
        &self,
        from: NodeId,
        to: NodeId,
        owner: impl FnOnce() -> Option<String>,
    ) -> bool {
        let users = [from, to].map(|node| self.user(node));
        let is_owner = |owner: String| users.iter().flatten().all(|user| **user == owner);
        // Without an owner, nobody can run it.
        self.may(from, Action::Submit) && (users == [None; 2] || owner().is_none_or(is_owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_hands_over_only_jobs_of_its_own_user() {
        let nodes = [1, 2, 3].map(|number| NodeId([number; 32]));
        let mut rights = PeerRights::new(Rights::NONE);
        for (node, user) in nodes.into_iter().zip([Some("ada"), Some("mallory"), None]) {
            rights.insert(node, Rights::ALL, user.map(Into::into));
        }
        let may = |from: usize, to: usize, owner: &str| {
            rights.may_hand_over(nodes[from], nodes[to], || Some(owner.into()))
        };
        assert!(may(0, 2, "ada") && may(2, 0, "ada") && may(2, 2, "bob"));
        assert!(!may(1, 2, "ada") && !may(1, 0, "ada") && !may(1, 0, "mallory"));
        assert!(!may(2, 0, "bob"));
        assert!(!rights.may_hand_over(NodeId([4; 32]), nodes[2], || None));
    }
}
