//! Creates the state machines of a node from its settings and its stored state.

mod always_on;

use anyhow::{Result, bail};

use super::identity::Identity;
use crate::clock;
use crate::config::Config;
use crate::core::mesh::election;
use crate::core::mesh::reporting::Facts;
use crate::core::node::{self, Node};
use crate::core::policy::Rights;
use crate::daemon::host::isolation::enforced;
use crate::daemon::host::memory::{cpus, memory};
use crate::daemon::mesh::members;
use crate::daemon::mesh::user_limits;
use crate::daemon::setup;
use crate::model::order::Order as _;
use crate::model::report::{ALL_USERS, ALLOWED_USERS_MAX};
use crate::model::text::{NAME_RULE, is_name, printable};
use crate::model::time::Duration;

pub(super) fn node(
    config: &Config,
    member: &Identity,
    name: &str,
    isolation: Option<String>,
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
    let mut bootstrap: Vec<String> = config.peers.iter().cloned().chain(remembered).collect();
    bootstrap.retain(|address| !address.ends_with(&itself));
    bootstrap.dedup();
    // If no other members are known, there is no existing controller to wait for.
    let listen = if bootstrap.is_empty() { Duration::ZERO } else { election::LISTEN };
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
            allow_users: allowed_users(config)?,
            gpus_per_user: user_limits::allowed(&config.gpus_per_user, key.id(), own.rights())
                .unwrap_or_default(),
        },
        bootstrap,
        remembered: loaded
            .peers
            .iter()
            .map(|(node, peer)| (*node, peer.addresses.clone()))
            .collect(),
        reports: members::expected(&loaded.peers, clock::wall()),
        seed: *setup::random()?,
        listen,
        tasks_max: config.tasks_max,
        keep_jobs: config.keep_jobs,
    };
    Ok(Node::new(node, clock::now()))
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
