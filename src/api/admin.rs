//! The types of the requests of admins. See `docs/admin/users.md`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::history::ReservationView;
use crate::model::cbor::is_default;

/// `POST /v1/tickets`: a new ticket.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Invite {
    /// As for `gpuvine invite --role`, or `temporary` as for `gpuvine invite --temporary`.
    pub(crate) roles: String,
    #[serde(default)]
    pub(crate) user: Option<String>,
    pub(crate) uses: u32,
    pub(crate) expires: String,
}

/// The answer to [`Invite`].
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Invited {
    pub(crate) ticket: String,
    pub(crate) expires: String,
    pub(crate) roles: String,
    pub(crate) uses: u32,
    /// Names the ticket in the audit, and to revoke it. `None` if no act records it.
    pub(crate) id: Option<String>,
    /// The nodes whose version refuses the machines that join with it.
    pub(crate) old_nodes: Vec<String>,
    /// Whether no other machine is known to be an admin.
    pub(crate) is_only_admin: bool,
}

/// `POST /v1/bans`: ends memberships.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Ban {
    /// Expels the machine with this id. What it did as an admin after `since` is undone.
    Expel {
        node: String,
        #[serde(default)]
        since: Option<String>,
    },
    /// Removes a user. Without `force`, a machine or a ticket on record must name them.
    Remove {
        user: String,
        #[serde(default)]
        since: Option<String>,
        #[serde(default)]
        force: bool,
    },
    /// Revokes a ticket, by its id or its text.
    Revoke { ticket: String },
}

/// The answer to [`Ban`].
#[serde_with::apply(Option => #[serde(default, skip_serializing_if = "Option::is_none")])]
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Banned {
    /// The id of the expelled node, the name of the removed user, or the id of the revoked ticket.
    pub(crate) expelled: Option<String>,
    pub(crate) removed: Option<String>,
    pub(crate) revoked: Option<String>,
    /// The known machines that are no members any more.
    pub(crate) machines: Vec<String>,
    /// The machines that have used a revoked ticket before, and stay.
    pub(crate) spared: Vec<String>,
    /// How many acts were undone.
    pub(crate) undone: usize,
    /// What this means for jobs, services and reservations, for people.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) warnings: Vec<String>,
    /// The nodes that have not got the act yet.
    #[serde(default)]
    pub(crate) unreached: Vec<String>,
    /// The nodes whose version does not enforce this.
    pub(crate) old_nodes: Vec<String>,
}

/// `POST /v1/limits`: changes the rule of a user, or of `*`. What is left out stays.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LimitChange {
    pub(crate) user: String,
    /// `u32::MAX` for any number.
    #[serde(default)]
    pub(crate) gpus: Option<u32>,
    #[serde(default)]
    pub(crate) priority: Option<i32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) share: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) max_priority: Option<i8>,
    /// 0 for any time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) max_time_secs: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) max_grace_secs: Option<u32>,
    /// All users of a group, whose name begins with `@`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) members: Option<Vec<String>>,
    /// Whether the present rule is removed first.
    #[serde(default)]
    pub(crate) unset: bool,
}

/// `GET /v1/limits`, and the answer to [`LimitChange`].
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Limits {
    pub(crate) users: Vec<LimitView>,
    /// What this means for jobs, services and reservations, for people.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) warnings: Vec<String>,
    /// The nodes that have not got the act yet.
    #[serde(default)]
    pub(crate) unreached: Vec<String>,
    /// The nodes whose version ignores the rules of admins while they are the controller.
    pub(crate) old_nodes: Vec<String>,
}

/// What applies to one user, or with `*` to all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct LimitView {
    pub(crate) user: String,
    /// `None` for any number.
    pub(crate) gpus: Option<u32>,
    pub(crate) gpus_from: LimitSource,
    pub(crate) priority: i32,
    pub(crate) priority_from: LimitSource,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) share: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) max_priority: Option<i8>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) max_time_secs: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) max_grace_secs: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) members: Vec<String>,
}

/// Where a value of a [`LimitView`] comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LimitSource {
    /// The rule of this user.
    Rule,
    /// The rule for `*`.
    AllUsers,
    /// The founder's `gpus_per_user`.
    Founder,
    /// Nothing is set.
    Default,
}

/// `GET /v1/audit`: one act.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ActView {
    pub(crate) id: String,
    /// When it was done, by the clock of its signer.
    pub(crate) at: String,
    /// When this node got it.
    pub(crate) arrived: String,
    /// Who did it, as its signer says.
    pub(crate) account: String,
    pub(crate) node_name: String,
    /// The id of the node that signed it; `None` if the mesh key did.
    pub(crate) node: Option<String>,
    pub(crate) action: String,
    /// A node, a ticket, a user or a job.
    pub(crate) subject: String,
    /// Text for people.
    pub(crate) details: String,
    pub(crate) scope: ActScope,
}

/// Where an act counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ActScope {
    /// All members keep it.
    Mesh,
    /// Only this node keeps it.
    Local,
    /// Nowhere: its signer was expelled.
    Void,
}

/// `POST /v1/lost`: the node with this id is off, so its standby may continue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Lost {
    pub(crate) node: String,
    /// Whether it has run on without its network. Its waiting jobs are then held.
    #[serde(default)]
    pub(crate) cut_off: bool,
}

/// The answer to [`Lost`].
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Continued {
    /// The unfinished jobs that the two nodes held together.
    pub(crate) jobs: usize,
}

/// `POST /v1/reservations`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum ReservationChange {
    Add(NewReservation),
    Remove { id: String },
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewReservation {
    /// A user, or `@` and the name of a group.
    pub(crate) user: String,
    /// As for `gpuvine run --gpus`, but on any number of nodes.
    pub(crate) gpus: String,
    pub(crate) node: Option<String>,
    pub(crate) from: Option<String>,
    pub(crate) until: String,
}

/// `GET /v1/reservations`, and the answer to [`ReservationChange`].
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Reservations {
    pub(crate) reservations: Vec<ReservationView>,
    pub(crate) warnings: Vec<String>,
}

/// The answer to `GET /v1/status`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberStatus {
    #[serde(flatten)]
    pub(crate) status: super::Status,
    /// Whether this node was expelled from the mesh.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) expelled: bool,
}

/// `GET /v1/nodes`: one member.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ListedNode {
    #[serde(flatten)]
    pub(crate) node: super::NodeView,
    /// Whether it has joined with a ticket from `gpuvine invite --temporary`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) temporary: bool,
    /// When a temporary node leaves, if it knows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ends_at: Option<String>,
}

/// The answer to a drain.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Drained {
    #[serde(flatten)]
    pub(crate) node: super::NodeView,
    /// What the drain means for waiting jobs, services and reservations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}
