//! Creates the state machines of a node from its settings and its stored state.

mod always_on;
mod platform;

use anyhow::{Result, bail};

use super::identity::Identity;
use super::network::peer_address;
use crate::clock;
use crate::config::Config;
use crate::core::mesh::election;
use crate::core::mesh::reporting::Facts;
use crate::core::node::{self, Node};
use crate::core::policy::Rights;
use crate::core::policy::owner::NodeOwner;
use crate::daemon::executor::launch::Launcher;
use crate::daemon::host::isolation::enforced;
use crate::daemon::host::memory::{cpus, memory};
use crate::daemon::mesh::members;
use crate::daemon::mesh::user_limits;
use crate::daemon::setup;
use crate::model::order::Order as _;
use crate::model::report::{ALL_USERS, ALLOWED_USERS_MAX, STORE_FOR_ALL};
use crate::model::temporary::Stay;
use crate::model::text::{NAME_RULE, is_name, printable};
use crate::model::time::Duration;

pub(super) fn node(
    config: &Config,
    member: &Identity,
    name: &str,
    (isolation, stay): (Option<String>, Option<Stay>),
    launcher: &Launcher,
) -> Result<Node> {
    let Identity { key, own, loaded, .. } = member;
    // The first addresses are dialled first. Each node begins with other servers.
    let mut peers: Vec<_> = loaded.peers.iter().collect();
    peers.order_by_key(|(node, peer)| {
        (peer.report.as_ref().is_some_and(|it| it.value().sleeps()), *node < key.id(), *node)
    });
    let remembered = peers.into_iter().flat_map(|(node, peer)| {
        peer.addresses.iter().map(move |address| match address.contains("/p2p/") {
            true => address.clone(),
            false => format!("{address}/p2p/{node}"),
        })
    });
    let itself = format!("/p2p/{}", key.id());
    let named = config.peers.iter().map(|peer| peer_address(peer));
    let mut bootstrap = named.collect::<Result<Vec<_>>>()?;
    bootstrap.extend(remembered);
    bootstrap.retain(|address| !address.ends_with(&itself));
    bootstrap.dedup();
    // If no other members are known, there is no existing controller to wait for.
    let listen = if bootstrap.is_empty() { Duration::ZERO } else { election::LISTEN };
    let reports = members::expected(&loaded.peers, clock::wall());
    let own_report = reports.iter().find(|report| report.signer() == key.id());
    let had_gpus = own_report.is_some_and(|report| !report.value().gpus.is_empty());
    let owner_only = if stay.is_none() { owner_only(config, launcher, had_gpus) } else { None };
    let allow_users = match owner_only {
        Some(when) => Some(users_of_owner(config, &launcher.privacy.owner, when)),
        None => allowed_users(config)?,
    };
    let node = node::Config {
        key: key.clone(),
        incarnation: loaded.incarnation,
        term: loaded.term,
        seniority: loaded.seniority,
        rights: own.rights(),
        user: own.user(),
        unproven_rights: Rights::NONE,
        facts: Facts {
            runs_no_tasks: config.tasks_max == 0,
            name: name.to_owned(),
            labels: config.labels.clone(),
            priority: config.priority,
            cpus: cpus(),
            memory_bytes: memory().0,
            software: env!("CARGO_PKG_VERSION").to_owned(),
            enforced: enforced(config, isolation.as_deref()),
            isolation,
            always_on: config.always_on.or_else(always_on::guess),
            allow_users,
            gpus_per_user: user_limits::allowed(&config.gpus_per_user, key.id(), own.rights())
                .unwrap_or_default(),
        },
        bootstrap,
        remembered: loaded
            .peers
            .iter()
            .map(|(node, peer)| (*node, peer.addresses.clone()))
            .collect(),
        reports,
        seed: *setup::random()?,
        listen,
        tasks_max: config.tasks_max,
        keep_jobs: config.keep_jobs,
    };
    let mut node =
        Node::on_platform(node, Some(platform::of_this_node(config, stay)), clock::now());
    if owner_only == Some(OwnerOnly::WithoutGpus) {
        node.mark_as_personal();
    }
    Ok(node)
}

/// When a node without the setting `allow_users` runs only the jobs of its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnerOnly {
    Always,
    WithoutGpus,
}

fn owner_only(config: &Config, launcher: &Launcher, had_gpus: bool) -> Option<OwnerOnly> {
    let owner = &launcher.privacy.owner;
    // Without a user in its ticket, a daemon of root serves all accounts of its machine.
    let has_owner = owner.user.is_some() || !rustix::process::geteuid().is_root();
    if config.allow_users.is_some() || !has_owner {
        return None;
    }
    if launcher.extra.require_isolation == Some(true) && !launcher.backend.supervisors.isolates() {
        return Some(OwnerOnly::Always);
    }
    (owner.is_private && always_on::is_personal() && !had_gpus).then_some(OwnerOnly::WithoutGpus)
}

fn users_of_owner(config: &Config, owner: &NodeOwner, when: OwnerOnly) -> Vec<String> {
    let mut users = match when {
        // Without isolation, an account with the same name on another machine would get the keys.
        OwnerOnly::Always => vec![owner.name().to_owned()],
        OwnerOnly::WithoutGpus => owner.allowed_users(),
    };
    // With `--always-on true`, the owner offers to manage jobs while laptops are off.
    users.extend((config.always_on == Some(true)).then(|| STORE_FOR_ALL.to_owned()));
    // Other nodes would drop a report with a name that is not valid.
    users.retain(|user| is_name(user));
    users
}

/// The setting `allow_users`. Other nodes would drop a report with names that are not valid.
fn allowed_users(config: &Config) -> Result<Option<Vec<String>>> {
    let Some(users) = &config.allow_users else { return Ok(None) };
    let users: Vec<String> = users.iter().map(|user| user.trim().to_owned()).collect();
    if let Some(user) = users.iter().find(|user| !is_name(user) || user.contains(',')) {
        bail!("allow_users: `{}`: {NAME_RULE}; example: [\"ada\", \"bob\"]", printable(user));
    }
    if users.len() > ALLOWED_USERS_MAX {
        bail!("allow_users: {} users, but at most {ALLOWED_USERS_MAX} can be named", users.len());
    }
    Ok(Some(users).filter(|users| !users.iter().any(|user| user == ALL_USERS)))
}
