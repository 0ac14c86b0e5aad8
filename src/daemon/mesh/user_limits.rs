//! Limits on the GPUs of users, which the founder of the mesh sets in its `config.toml`, and what
//! applies together with the rules of admins.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};

use super::admission::AdmissionPolicy;
use crate::api::admin::{LimitSource, LimitView};
use crate::api::messages;
use crate::clock;
use crate::core::node::{Input, Node};
use crate::core::policy::{Action, Principal, Rights};
use crate::model::id::NodeId;
use crate::model::report::{ALL_USERS, USER_LIMITS_MAX};
use crate::model::text;
use crate::model::user_rule::{UserRule, UserRules, max_time_secs, value_for};
use crate::store::Peer;

/// Checks the limits in the configuration.
///
/// # Errors
/// If a name is not valid, or there are too many.
pub(crate) fn check(limits: &BTreeMap<String, u32>) -> Result<()> {
    if let Some(user) = limits.keys().find(|user| !text::is_name(user)) {
        bail!("gpus_per_user: {}: {}", text::printable(user), text::NAME_RULE);
    }
    if limits.len() > USER_LIMITS_MAX {
        bail!("gpus_per_user: {} users, but at most {USER_LIMITS_MAX} can be named", limits.len());
    }
    Ok(())
}

/// The limits in the configuration, if this node may set any.
///
/// # Errors
/// If it may not: a note for its operator.
pub(crate) fn allowed(
    limits: &BTreeMap<String, u32>,
    me: NodeId,
    rights: Rights,
) -> Result<BTreeMap<String, u32>, String> {
    match Principal::Peer(me, rights).check(Action::LimitUsers) {
        Err(why) if !limits.is_empty() => {
            Err(format!("gpus_per_user in config.toml is ignored: {}", messages::denied(why)))
        }
        _ => Ok(limits.clone()),
    }
}

/// Tells the core who the founder is, if its last report limits users. That report counts while the
/// founder is offline.
pub(crate) fn founder(peers: &[(NodeId, Peer)], policy: &AdmissionPolicy) -> Option<Input> {
    let reports = peers.iter().filter_map(|(_, peer)| peer.report.as_ref());
    let mut limits = reports.filter(|report| report.value().has_user_limits());
    limits.find_map(|report| {
        let (rights, user) = policy.recognize(report.signer(), &report.value().proof).ok()?;
        rights.limit_users.then(|| Input::Recognized(report.signer(), rights, user))
    })
}

/// The limits in the last report of the founder, which may be this node.
pub(crate) fn of_founder(node: &Node, policy: &AdmissionPolicy) -> BTreeMap<String, u32> {
    let known = node.directory().iter().map(|(_, entry)| entry.report());
    let mut limits = known.chain(node.expected(clock::now())).filter(|it| it.has_user_limits());
    let founder = limits.find(|report| {
        // This node reports limits only if it may.
        report.node == node.id()
            || policy.recognize(report.node, &report.proof).is_ok_and(|(it, _)| it.limit_users)
    });
    founder.map(|report| report.gpus_per_user.clone()).unwrap_or_default()
}

/// What applies to each user that is named, and to all others.
pub(crate) fn views(rules: &UserRules, founders: &BTreeMap<String, u32>) -> Vec<LimitView> {
    let users = rules.keys().chain(founders.keys()).map(String::as_str);
    let users: BTreeSet<&str> = users.chain([ALL_USERS]).collect();
    let view = |user: &str| {
        let sources = [(user, LimitSource::Rule), (ALL_USERS, LimitSource::AllUsers)];
        let set = sources.into_iter().filter_map(|(user, from)| Some((rules.get(user)?, from)));
        let set: Vec<(&UserRule, LimitSource)> = set.collect();
        let gpus = set.iter().find_map(|(rule, from)| Some((rule.gpus?, *from)));
        let founders = founders.get(user).or_else(|| founders.get(ALL_USERS));
        let gpus = gpus.or_else(|| Some((*founders?, LimitSource::Founder)));
        let (gpus, gpus_from) = gpus.unwrap_or((u32::MAX, LimitSource::Default));
        let priority = set.iter().find_map(|(rule, from)| Some((rule.priority?, *from)));
        let (priority, priority_from) = priority.unwrap_or((0, LimitSource::Default));
        let gpus = Some(gpus).filter(|gpus| *gpus != u32::MAX);
        let own = rules.get(user).cloned().unwrap_or_default();
        // The limit for all users applies to each member, and not to the group.
        let is_open = user.starts_with('@') && own.gpus.is_none();
        let (gpus, gpus_from) =
            if is_open { (None, LimitSource::Default) } else { (gpus, gpus_from) };
        let priority = value_for(rules, (None, user), |rule| rule.priority).unwrap_or(priority);
        LimitView {
            user: user.to_owned(),
            gpus,
            gpus_from,
            priority,
            priority_from,
            share: own.share,
            max_priority: value_for(rules, (None, user), |rule| rule.max_priority),
            max_time_secs: max_time_secs(rules, (None, user)),
            max_grace_secs: value_for(rules, (None, user), |rule| rule.max_grace_secs),
            members: own.members.into_iter().collect(),
        }
    };
    users.into_iter().map(view).collect()
}
