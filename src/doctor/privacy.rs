//! Says what the jobs of other users can reach of the person whose account runs the daemon.

use std::fs;

use super::{Finding, Machine, command_for};
use crate::api::{NodeStatus, NodeView, messages};
use crate::config::Config;
use crate::config::privacy::is_private;
use crate::model::compat::sentences::Sentence;
use crate::model::shell_command::ShellCommand;
use crate::runtime::os::abstract_sockets;

const CHECK: &str = "your files";

pub(crate) const NOT_ISOLATED: &str = "this machine cannot isolate jobs, so the jobs of other \
                                       users can read and change all your files, including \
                                       ~/.ssh";

pub(super) fn check(machine: &Machine) -> Vec<Finding> {
    let daemon = machine.daemon.as_ref().filter(|_| !machine.is_of_other_user());
    daemon.and_then(|daemon| of_node(&daemon.node, &machine.config)).into_iter().collect()
}

/// `None` if no job of another user can run under this account.
pub(crate) fn of_node(node: &NodeView, config: &Config) -> Option<Finding> {
    let runs_jobs =
        node.state != NodeStatus::Guest && (config.tasks_max > 0 || node.gpus_total > 0);
    let is_only_for_owner = node.allow_users.as_ref().is_some_and(|users| {
        config.allow_users.is_none() || users.iter().all(|user| Some(user) == node.user.as_ref())
    });
    if rustix::process::geteuid().is_root() || !runs_jobs || is_only_for_owner {
        return None;
    }

    let gpuvine = command_for(&config.paths);
    if node.gpus_note.as_ref().is_some_and(|note| Sentence::NotIsolated.find_in(note).is_some()) {
        let owner = node.user.clone().or_else(|| std::env::var("USER").ok());
        let only_owner = ShellCommand::new("start --allow-users").args(owner);
        return Some(Finding::warning(CHECK, NOT_ISOLATED).fix(format!("{gpuvine} {only_owner}")));
    }
    if !is_private(&config.paths.dir) {
        let found = "the jobs of other users can use your home directory, except for keys, tokens \
                     and start-up files";
        return Some(Finding::warning(CHECK, found).fix(format!("{gpuvine} start --private")));
    }
    if has_x_server() && !abstract_sockets::can_separate() {
        let found = "the jobs of other users cannot see your home directory, but before Linux 6.12 \
                     they can reach an X server that trusts your account";
        return Some(
            Finding::warning(CHECK, found).fix("xhost -si:localuser:$USER    # at each login"),
        );
    }

    let mut exceptions = Vec::new();
    if config.extra().is_ok_and(|extra| !extra.open_paths.is_empty()) {
        exceptions.push("the paths in open_paths");
    }
    if node.user.is_none() {
        exceptions.push("accounts with your name on other machines, which see all but your keys");
    }
    let mut found = "the jobs of other users cannot see your home directory".to_owned();
    if !exceptions.is_empty() {
        found = format!("{found}, except for {}", messages::list(exceptions));
    }
    Some(Finding::ok(CHECK, found))
}

fn has_x_server() -> bool {
    fs::read_dir("/tmp/.X11-unix").is_ok_and(|mut sockets| sockets.next().is_some())
}
