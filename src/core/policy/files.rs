//! Decides whose the files are that jobs have left on a node. No home is needed for that, so they
//! belong to a person, whichever of their machines has submitted the job.

use crate::model::id::NodeId;

/// Who shares a user id, a home and files on a node: the user that a membership names, or else an
/// account, which says who it is only on its own machine.
pub(crate) fn user_of_files(user: Option<String>, account: &str, node: NodeId) -> String {
    user.unwrap_or_else(|| format!("{account}@{node}"))
}

/// Whether a node may ask for the files of `owner`. It checks itself which of its accounts asks.
pub(crate) fn speaks_for(node: NodeId, user: Option<&str>, owner: &str) -> bool {
    match user {
        Some(user) => user == owner,
        None => owner.ends_with(&format!("@{node}")),
    }
}

/// Somebody who asks about files.
#[derive(Clone, Debug)]
pub(crate) struct FileUser {
    /// See [`user_of_files`].
    pub(crate) name: String,
    /// Whether it is an admin of the mesh, or of the machine with the files.
    pub(crate) is_admin: bool,
}

impl FileUser {
    /// Only the owner gets files, and says that they have arrived.
    pub(crate) fn owns(&self, owner: &str) -> bool {
        self.name == owner
    }

    pub(crate) fn may_remove(&self, owner: &str) -> bool {
        self.is_admin || self.owns(owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_with_the_name_of_a_user_does_not_own_her_files() {
        let (one, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let account = user_of_files(None, "ada", one);
        assert!(speaks_for(one, None, &account) && speaks_for(other, Some("ada"), "ada"));
        assert!(!speaks_for(one, None, "ada") && !speaks_for(other, None, &account));
        assert!(!FileUser { name: account, is_admin: false }.may_remove("ada"));
    }
}
