//! What the person who starts a node has to know about it.

use crate::api::{NodeStatus, NodeView, messages};
use crate::config::Config;
use crate::doctor::privacy::is_only_for_owner;
use crate::model::report::{ON_ANY_MACHINE, STORE_FOR_ALL};

/// A background program on a Mac does not have the permissions of the terminal.
pub(super) const MAC_NETWORK: &str =
    "allow gpuvine in System Settings > Privacy & Security > Local Network";

pub(super) const WSL: &str = "WSL stops soon after its last window is closed, and so do this node \
                              and its jobs: keep one open";

pub(super) const RUNNING_JOBS: &str = "the jobs that already run here keep the access to your files \
                                       that they have had; see `gpuvine jobs --all`";

pub(super) const DRAINED: &str = "this node is drained, so it takes no jobs: gpuvine undrain";

/// Whose jobs run on a node, and as whom. `account` is that of a daemon without root.
pub(super) fn guests(node: &NodeView, config: &Config, account: Option<&str>) -> Option<String> {
    if node.state == NodeStatus::Guest || config.tasks_max == 0 && node.gpus_total == 0 {
        return None;
    }
    let whose = match &node.allow_users {
        Some(users) if users.is_empty() => return None,
        Some(_) if config.allow_users.is_none() && is_only_for_owner(node) => {
            return Some(
                "only your own jobs run on this machine; --allow-users admits others".into(),
            );
        }
        Some(users) => {
            let users = users.iter().filter(|user| *user != STORE_FOR_ALL);
            messages::list(users.map(|user| user.replace(ON_ANY_MACHINE, " on any machine")))
        }
        None => "all members".into(),
    };
    let runs_as = match (account, &config.task_user) {
        (Some(account), _) => format!("as your account {account}"),
        _ if config.owner_accounts => "as the account with their user's name".into(),
        (_, Some(shared)) => format!("as the account {shared}"),
        _ => "with an id for each user".into(),
    };
    let is_spare = node.always_on == Some(false);
    let when = if is_spare { ", if they name it or no server could run them" } else { "" };
    Some(format!("jobs of {whose} can run on this machine {runs_as}{when}; see --allow-users"))
}
