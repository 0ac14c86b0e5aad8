//! Says what the jobs of other users can reach of the person whose account runs the daemon.

use std::fs;
use std::path::PathBuf;

use nix::unistd::{Uid, User};

use super::{Finding, Machine, command_for};
use crate::api::{NodeStatus, NodeView};
use crate::config::Config;
use crate::config::privacy::is_private;
use crate::model::compat::features::Release;
use crate::model::compat::sentences::Sentence;
use crate::model::report::STORE_FOR_ALL;
use crate::model::shell_command::ShellCommand;
use crate::runtime::os::abstract_sockets;

const CHECK: &str = "your files";

pub(crate) const NOT_ISOLATED: &str = "this machine cannot isolate jobs, so the jobs of other \
                                       users can read and change all your files, including \
                                       ~/.ssh";

pub(super) fn check(machine: &Machine) -> Vec<Finding> {
    if machine.is_of_other_user() {
        return Vec::new();
    }
    let daemon = machine.daemon.as_ref();
    daemon.map(|daemon| of_node(&daemon.node, &machine.config)).unwrap_or_default()
}

pub(crate) fn of_node(node: &NodeView, config: &Config) -> Vec<Finding> {
    let mut findings = missing_paths(config);
    findings.extend(reach_of_others(node, config));
    findings
}

/// A typing mistake in `hidden_paths` would leave the intended path visible.
fn missing_paths(config: &Config) -> Vec<Finding> {
    let extra = config.extra().unwrap_or_default();
    let home = PathBuf::from(std::env::var_os("HOME").unwrap_or_default());
    let mut findings = Vec::new();
    for (key, settings) in [("hidden_paths", extra.hidden_paths), ("open_paths", extra.open_paths)]
    {
        for path in settings.iter().map(|setting| home.join(&setting.path)) {
            if !path.exists() {
                let found = format!("{} does not exist: check it in {key}", path.display());
                findings.push(Finding::warning(CHECK, found));
            }
        }
    }
    findings
}

/// `None` if no job of another user can run under this account.
fn reach_of_others(node: &NodeView, config: &Config) -> Option<Finding> {
    let runs_jobs =
        node.state != NodeStatus::Guest && (config.tasks_max > 0 || node.gpus_total > 0);
    if rustix::process::geteuid().is_root() || !runs_jobs || is_only_for_owner(node) {
        return None;
    }

    let gpuvine = command_for(&config.paths);
    if node.gpus_note.as_ref().is_some_and(|note| Sentence::NotIsolated.find_in(note).is_some()) {
        let only_owner = ShellCommand::new("start --allow-users").args(owner_of(node));
        return Some(Finding::warning(CHECK, NOT_ISOLATED).fix(format!("{gpuvine} {only_owner}")));
    }
    if Release::of(&node.version) < Release::V0_4 {
        let found = format!(
            "the running daemon has version {}, so the jobs of other users can read ~/.ssh",
            node.version
        );
        return Some(Finding::warning(CHECK, found).fix(format!("{gpuvine} start --restart")));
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

    let extra = config.extra().unwrap_or_default();
    let mut found = "the jobs of other users cannot see your home directory".to_owned();
    if !extra.open_paths.is_empty() {
        found.push_str(", except for open_paths");
    }
    if !extra.trust_accounts_of.is_empty() {
        found.push_str("; your account name on the machines in trust_accounts_of counts as you");
    } else if node.user.is_none() {
        found.push_str(
            "; an account with your name on another machine sees all but your keys, unless you add \
             that machine to trust_accounts_of",
        );
    }
    Some(Finding::ok(CHECK, found))
}

/// Whether a node admits only its owner. An account with the same name on another machine may be
/// another person.
pub(crate) fn is_only_for_owner(node: &NodeView) -> bool {
    let owner = owner_of(node);
    node.allow_users.as_ref().is_some_and(|users| {
        users.iter().all(|user| Some(user) == owner.as_ref() || user == STORE_FOR_ALL)
    })
}

fn owner_of(node: &NodeView) -> Option<String> {
    node.user.clone().or_else(|| Some(User::from_uid(Uid::effective()).ok()??.name))
}

fn has_x_server() -> bool {
    fs::read_dir("/tmp/.X11-unix").is_ok_and(|mut sockets| sockets.next().is_some())
}
