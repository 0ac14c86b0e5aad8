//! Decides how much of its owner's files a node shows to a job, and which users count as that
//! owner.

use crate::model::id::NodeId;
use crate::model::report::ON_ANY_MACHINE;

/// What a job can reach of the person whose account runs the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Only the paths that the owner has opened.
    OpenPaths,
    /// Everything except keys, tokens and start-up files.
    AllButKeys,
    All,
}

/// The person who owns a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeOwner {
    pub(crate) node: NodeId,
    /// The user that the node's membership names.
    pub(crate) user: Option<String>,
    /// The name of the account that runs the daemon.
    pub(crate) account: String,
    /// The setting `trust_accounts_of`: ids of nodes, or `*`.
    pub(crate) trusted: Vec<String>,
    /// False for a node that has joined before 0.4, until its owner makes it private.
    pub(crate) is_private: bool,
}

impl NodeOwner {
    /// `account_on` is the machine on which `name` is an account, or `None` if a ticket names the
    /// user.
    ///
    /// An account with the owner's name on another machine is usually the same person, but nothing
    /// proves that. Such an account keeps what it has had before 0.4. A private node hides its keys
    /// from that account, and hides everything if a ticket could have proven the name.
    pub(crate) fn reach_of(&self, account_on: Option<NodeId>, name: &str) -> Reach {
        let has_same_name = name == self.name();
        let is_owner = match account_on {
            None => has_same_name,
            Some(node) => node == self.node || name == self.account && self.trusts(node),
        };

        if is_owner || has_same_name && !self.is_private {
            Reach::All
        } else if !self.is_private || has_same_name && self.user.is_none() {
            Reach::AllButKeys
        } else {
            Reach::OpenPaths
        }
    }

    /// The name that the jobs from this node have as their user.
    pub(crate) fn name(&self) -> &str {
        self.user.as_ref().unwrap_or(&self.account)
    }

    /// The value of `allow_users` that admits only the jobs of this person.
    pub(crate) fn allowed_users(&self) -> Vec<String> {
        let has_other_machines = self.user.is_none() || !self.trusted.is_empty();
        let account = has_other_machines.then(|| format!("{}{ON_ANY_MACHINE}", self.account));
        // Controllers before 0.4 know only the plain name.
        [self.name().to_owned()].into_iter().chain(account).collect()
    }

    fn trusts(&self, node: NodeId) -> bool {
        self.trusted.iter().any(|trusted| trusted == "*" || *trusted == node.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::Reach::{All, AllButKeys, OpenPaths};
    use super::*;

    const HERE: NodeId = NodeId([1; 32]);
    const TRUSTED: NodeId = NodeId([2; 32]);
    const OTHER: NodeId = NodeId([3; 32]);

    #[test]
    fn only_a_proven_owner_reaches_the_keys_on_a_private_node() {
        // The user of the node, the user of the job, and the reach on a private and an upgraded
        // node.
        let cases = [
            (Some("ada"), (None, "ada"), [All, All]),
            (Some("ada"), (None, "bob"), [OpenPaths, AllButKeys]),
            (Some("ada"), (None, "ubuntu"), [OpenPaths, AllButKeys]),
            (Some("ada"), (Some(OTHER), "ada"), [OpenPaths, All]),
            (Some("ada"), (Some(OTHER), "ubuntu"), [OpenPaths, AllButKeys]),
            (Some("ada"), (Some(TRUSTED), "ubuntu"), [All, All]),
            (Some("ada"), (Some(TRUSTED), "bob"), [OpenPaths, AllButKeys]),
            (None, (Some(HERE), "ubuntu"), [All, All]),
            (None, (None, "ubuntu"), [All, All]),
            (None, (Some(OTHER), "ubuntu"), [AllButKeys, All]),
            (None, (Some(OTHER), "bob"), [OpenPaths, AllButKeys]),
        ];
        for (user, (account_on, name), expected) in cases {
            let reach = [true, false].map(|is_private| {
                let owner = NodeOwner {
                    node: HERE,
                    user: user.map(str::to_owned),
                    account: "ubuntu".into(),
                    trusted: vec![TRUSTED.to_string()],
                    is_private,
                };
                owner.reach_of(account_on, name)
            });
            assert_eq!(reach, expected, "{user:?} {account_on:?} {name}");
        }
    }
}
