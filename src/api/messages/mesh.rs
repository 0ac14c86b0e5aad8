//! Text about nodes and their mesh: membership, the controller, and what a node does not enforce.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::{count, list};
use crate::core::mesh::election::Why;
use crate::model::compat::sentences::Sentence;
use crate::model::id::{MeshId, NodeId};

/// Says that the nodes which could run a job do not allow its user.
pub(super) fn not_allowed(user: &str) -> String {
    format!(
        "the nodes that could run it do not allow jobs of {user}: ask an owner to add that name to \
         `allow_users`; it counts only if your ticket names it (`gpuvine invite --user`); a lent \
         workstation needs --preemptible"
    )
}

/// Why this node may not submit jobs: its roles do not include `submit`.
pub fn no_submit_role(roles: impl Display) -> String {
    format!("this node may not submit jobs: its membership has the roles `{roles}`, not `submit`")
}

/// Why this node offers no GPUs: its roles do not include `node`.
pub fn no_node_role(roles: impl Display) -> String {
    format!("its membership has the roles `{roles}`, not `node`: its GPUs are not offered")
}

/// Why this node is not a member yet. `tried` are addresses, and why each failed.
pub fn not_admitted(mesh: MeshId, tried: &BTreeMap<String, String>) -> String {
    let start = Sentence::NotAdmitted.with(mesh);
    if tried.is_empty() {
        return format!("{start}: no member found yet; use --peer MULTIADDR to add an address");
    }
    let tried: Vec<String> = tried.iter().map(|(at, why)| format!("{at}: {why}")).collect();
    format!("{start}: tried {}; still trying", tried.join(", "))
}

/// Why a controller was elected.
pub fn election_reason(why: &Why, name: impl Fn(NodeId) -> String) -> String {
    match why {
        Why::Alone => "it was the only node".into(),
        Why::Dead { before } => format!("{} died", name(*before)),
        Why::Restarted => "it was the controller before its restart".into(),
        Why::Left { before } => format!("{} left", name(*before)),
        Why::NoController => "it ranked first, and no always-on node was the controller".into(),
        Why::Unreachable { before, standbys } => {
            format!("{} was unreachable from {}", name(*before), count(*standbys, "standby"))
        }
    }
}

/// Says which limits a node does not enforce, if there are any.
pub fn not_enforced<T: AsRef<str>>(limits: impl IntoIterator<Item = T>) -> Option<String> {
    let limits = list(limits);
    (!limits.is_empty()).then(|| format!("not enforced: {limits}"))
}
