//! Decides who may call a service.

use super::Rights;
use super::files::user_of_files;
use crate::model::id::NodeId;
use crate::model::service::ALL;
use crate::model::user_rule::{UserRules, includes};

/// A person who calls a service, also through a job.
#[derive(Clone, Debug)]
pub(crate) struct ServiceUser {
    /// The person's machine, and what its membership says.
    pub(crate) node: NodeId,
    pub(crate) rights: Rights,
    pub(crate) user: Option<String>,
    /// The account that this machine names.
    pub(crate) account: String,
}

impl ServiceUser {
    /// The name of this person as the owner of a service.
    pub(crate) fn identity(&self) -> String {
        user_of_files(self.user.clone(), &self.account, self.node)
    }

    /// Anybody can name an account on their own machine. So an account counts for `--allow` only
    /// if the owner is an account of the same machine. Admins get no access by their role.
    pub(crate) fn may_call(&self, owner: &str, allow: &[String], rules: &UserRules) -> bool {
        let is_neighbour = || owner.ends_with(&format!("@{}", self.node));
        let proven = self.user.as_ref().or_else(|| is_neighbour().then_some(&self.account));
        let is_meant = |name: &String| {
            name == ALL || proven.is_some_and(|user| includes(rules, name, (None, user)))
        };
        self.rights.submit && (self.identity() == owner || allow.iter().any(is_meant))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::signed::Key;
    use crate::model::user_rule::UserRule;

    #[test]
    fn only_proven_names_count_for_a_service() {
        let node = Key::from_seed(&[1; 32]).id();
        let group = UserRule { members: ["bob".into()].into(), ..UserRule::default() };
        let rules = [("@lab".into(), group)].into();
        let may = |user: Option<&str>, rights, owner: &str, allow: &str| {
            let caller =
                ServiceUser { node, rights, user: user.map(Into::into), account: "bob".into() };
            caller.may_call(owner, &[allow.into()], &rules)
        };
        for allow in ["bob", "@lab"] {
            assert!(may(Some("ada"), Rights::ALL, "ada", allow));
            assert!(may(Some("bob"), Rights::ALL, "ada", allow));
            assert!(!may(Some("eve"), Rights::ALL, "ada", allow));
            assert!(!may(None, Rights::ALL, "bob", allow));
            assert!(may(None, Rights::ALL, &format!("ada@{node}"), allow));
        }
        assert!(may(None, Rights::ALL, "ada", "all") && !may(None, Rights::NONE, "ada", "all"));
    }
}
