//! Text for the reasons why a request is denied.

use crate::core::policy::Denied;

/// Why a request is denied.
pub fn denied(denied: Denied<'_>) -> String {
    match denied {
        Denied::Contained => "tasks and other containers cannot use this node's daemon".into(),
        Denied::NoAdminRole => {
            "this machine does not have the role `admin`, and no mesh key".into()
        }
        Denied::NoNodeRole => "the node's membership does not allow it to run tasks".into(),
        Denied::NoSubmitRole => "the submitting node does not have the role `submit`".into(),
        Denied::NoUpgrades => {
            "its operator has not allowed upgrades: run `gpuvine start --allow-upgrade` there"
                .into()
        }
        Denied::NotAdmin => {
            "only root and the daemon's own user can drain nodes, leave the mesh or administer it: \
             use sudo"
                .into()
        }
        Denied::NotFounder => {
            "only the node that founded the mesh can limit the GPUs of users".into()
        }
        Denied::NotNeeded => "the files belong to a job of other nodes".into(),
        Denied::NotHome => "the task belongs to another node".into(),
        Denied::NotOwner { job, owner } => format!("job {job} belongs to {owner}"),
        Denied::NotOwnerHere { job, owner } => format!(
            "job {job} belongs to {owner} on another machine: use it there, or as root here"
        ),
        Denied::NotPeer => "only nodes can do this".into(),
        Denied::NotSameUser => {
            "a node can be used from another one only by an admin, or if the memberships of both \
             name the same user"
                .into()
        }
        Denied::NotUser => "only users of this machine can do this".into(),
    }
}
