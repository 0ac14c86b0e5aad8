//! Requests of admins, the record of what they did, and the exchange of acts with other nodes.

pub(super) mod affected;
pub(super) mod members;
pub(super) mod rules;

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Query, State};
use axum::routing::post;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{Api, Parameters, Peer, User, no_such_path};
use crate::api::NodeStatus;
use crate::api::admin::{ActView, Ban, Banned, Invite, Invited};
use crate::api::json::Json;
use crate::api::{ApiError, Code, messages};
use crate::auth::{Deed, Grantee, Roles, Subject, TICKET_USES_MAX, Ticket};
use crate::core::node::snapshot::Snapshot;
use crate::core::policy::{Action, LocalUser};
use crate::daemon::inbox::Request;
use crate::daemon::mesh::administration::Admin;
use crate::spawn;

use crate::model::cbor;
use crate::model::id::NodeId;
use crate::model::temporary::{self, TemporaryRole};
use crate::model::text::{self, printable};
use crate::model::time::{Duration, WallTime};

/// Bytes of a request of another node about acts. A pull has 4.4 kB.
const EXCHANGE_BODY_MAX: usize = 8 * 1024;

/// Pages that one node may have asked for and not read yet.
const PAGES_MAX: usize = 2;

/// How long an answer waits until its act is recorded.
const RECORDED_WITHIN: Duration = Duration::from_secs(2);

impl Api {
    /// The client as an admin.
    pub(super) async fn admin(&self, peer: &Peer) -> Result<Admin, ApiError> {
        // The disk is not read for a user who may not use the key.
        self.check(&peer.user, Action::Administer { has_mesh_key: true })?;
        let mesh_key = self.administration.mesh_key().await?;
        let administer = Action::Administer { has_mesh_key: mesh_key.is_some() };
        if let Err(error) = self.check(&peer.user, administer) {
            return Err(self.with_names_of_admins(error).await);
        }
        if mesh_key.is_none() && self.ask(Request::IsExpelled).await? {
            let message = "this machine is no admin: it was expelled from the mesh";
            return Err(Code::NotAllowed.error(message));
        }
        self.administration.admin(peer.account().await.unwrap_or_default(), mesh_key)
    }

    /// Gives the refusal of a machine that is no admin a hint that names the admins.
    async fn with_names_of_admins(&self, error: ApiError) -> ApiError {
        let Ok(members) = self.all_members(false).await else { return error };
        let admins = self.admins();
        let nodes = members.nodes.into_iter().filter(|(id, _)| admins.contains(id));
        let names: Vec<String> = nodes.map(|(_, node)| node.report().name.clone()).collect();
        if names.is_empty() {
            return error;
        }
        let hint = format!("run this on an admin's machine: {}", messages::list(names));
        ApiError { hints: vec![hint], ..error }
    }

    /// Whether the client may ask other nodes as an admin.
    pub(super) fn check_admin(&self, peer: &Peer) -> Result<(), ApiError> {
        self.check(&peer.user, Action::Administer { has_mesh_key: false })
    }

    /// Records what a user of this machine did: for the mesh if that is an admin, and otherwise
    /// here. A user of another node is recorded there. `unless` gets the user without the rights
    /// of root, and says whether that is nothing to record.
    pub(super) async fn record(
        &self,
        peer: &Peer,
        deed: Deed,
        unless: impl FnOnce(&Self, &User) -> bool + Send + 'static,
    ) {
        let User::Local(user) = peer.user.clone() else { return };
        let api = self.clone();
        let peer = peer.clone();
        // The disk or a directory server may hang, and what was done is done.
        let record = spawn::task(async move {
            let account = peer.account().await;
            let plain = LocalUser { account: account.clone(), is_admin: false, ..user };
            if unless(&api, &User::Local(plain)) {
                return;
            }
            match api.admin(&peer).await {
                Ok(admin) => admin.record(&deed).await,
                Err(_) => api.administration.record_here(account.unwrap_or_default(), &deed).await,
            }
        });
        let _ = timeout(RECORDED_WITHIN, record).await;
    }

    /// The nodes whose memberships have the role `admin`.
    pub(super) fn admins(&self) -> BTreeSet<NodeId> {
        let others = self.administration.policy.members(|known| known.is_admin);
        others
            .into_iter()
            .chain(self.streams.own.rights().admin.then_some(self.streams.me))
            .collect()
    }

    /// The names of the members that lack the latest act: those that are away or slow.
    pub(super) async fn unreached(&self) -> Result<Vec<String>, ApiError> {
        let nodes = self
            .all_members(false)
            .await?
            .nodes
            .into_iter()
            .filter(|(_, it)| it.state != NodeStatus::Expelled);
        let behind =
            nodes.filter(|(id, it)| !it.state.is_alive() || self.administration.is_behind(*id));
        Ok(behind.map(|(_, node)| node.report().name.clone()).collect())
    }

    /// The names of the members whose version does not know the acts of admins.
    pub(super) fn old_nodes(&self, snapshot: &Snapshot) -> Vec<String> {
        let mut old = self.administration.policy.members(|known| !known.has_acts);
        old.retain(|node| is_listed(snapshot, *node));
        old.into_iter().map(|node| snapshot.name(node)).collect()
    }
}

/// Whether a node is up, or expected back.
fn is_listed(snapshot: &Snapshot, node: NodeId) -> bool {
    snapshot.nodes.contains_key(&node) || snapshot.expected.iter().any(|it| it.id == node)
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(invalid)
}

pub(super) fn invalid(why: impl std::fmt::Display) -> ApiError {
    Code::BadRequest.error(format!("invalid request: {}", printable(&why.to_string())))
}

pub(super) fn check_user(user: &str) -> Result<(), ApiError> {
    match text::is_name(user) {
        true => Ok(()),
        false => Err(invalid(format!("user `{user}`: {}", text::NAME_RULE))),
    }
}

pub(super) async fn invite(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Invited>, ApiError> {
    let admin = api.admin(&peer).await?;
    let Invite { roles, user, uses, expires } = parse(&body)?;
    let is_temporary = roles == temporary::ROLE;
    // Such a node runs tasks, so only a machine that may do that itself can invite it.
    let roles: Roles = if is_temporary { "node" } else { &roles }.parse().map_err(invalid)?;
    let expires: WallTime = expires.parse().map_err(invalid)?;
    user.as_deref().map_or(Ok(()), check_user)?;
    if !(1..=TICKET_USES_MAX).contains(&uses) {
        return Err(invalid(format!("a ticket is for 1 to {TICKET_USES_MAX} machines")));
    }
    let own = api.streams.own.roles();
    if !admin.has_mesh_key() && !own.includes(roles) {
        let message = format!("this machine has the roles {own}, and cannot give {roles}");
        return Err(Code::NotAllowed.error(message).hint("choose others with --role"));
    }
    let snapshot = api.ask(Request::Snapshot).await?;
    let nothing = Grantee { roles: Roles::default(), user: None, expires: Some(expires), uses };
    let (id, token) = match is_temporary {
        true => admin.invite(nothing, Some(TemporaryRole { user })).await?,
        false => admin.invite(Grantee { roles, user, ..nothing }, None).await?,
    };
    let addresses = super::mesh::own_addresses(&snapshot);
    let ticket = Ticket { mesh: api.administration.mesh(), token, addresses };
    Ok(Json(Invited {
        ticket: ticket.to_string(),
        expires: format!("{expires:.3}"),
        roles: if is_temporary { temporary::ROLE.to_owned() } else { roles.to_string() },
        uses,
        id: Some(id.to_string()),
        old_nodes: if admin.has_mesh_key() { Vec::new() } else { api.old_nodes(&snapshot) },
        is_only_admin: api.administration.policy.members(|known| known.is_admin).is_empty(),
    }))
}

pub(super) async fn ban(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Banned>, ApiError> {
    let admin = api.admin(&peer).await?;
    let snapshot = api.all_members(true).await?;
    let mut answer = Banned::default();
    let mut name = String::new();
    let (subject, since) = match parse(&body)? {
        Ban::Expel { node, since } => {
            let node: NodeId = node.parse().map_err(invalid)?;
            answer.expelled = Some(node.to_string());
            name = snapshot.name(node);
            (Subject::Node(node), since)
        }
        Ban::Remove { user, since, force } => {
            check_user(&user)?;
            if !force && !is_known_user(&api, &user).await? {
                let message = format!("no known machine or ticket names the user {user}");
                let hint = "check the name in `gpuvine nodes --json`, or add --force";
                return Err(Code::NoSuchUser.error(message).hint(hint));
            }
            answer.removed = Some(user.clone());
            (Subject::User(user), since)
        }
        Ban::Revoke { ticket } => {
            let id = match ticket.parse::<Ticket>() {
                Ok(ticket) => ticket.token.ticket(api.administration.mesh()).ok(),
                Err(_) => api.administration.find_ticket(ticket).await?,
            };
            let id = id.ok_or_else(|| {
                Code::NoSuchTicket
                    .error("this is neither a ticket of this mesh nor its id")
                    .hint("`gpuvine audit` lists the ids")
            })?;
            answer.revoked = Some(id.to_string());
            (Subject::Ticket(id), None)
        }
    };
    let since = since.map(|since| since.parse()).transpose().map_err(invalid)?;
    // The homes end some of these as soon as they hear of the ban.
    let jobs = api.unended_jobs(&peer).await?;
    let mut users: BTreeMap<NodeId, String> = api.administration.policy.with(|membership| {
        membership.members().filter_map(|(node, it)| Some((node, it.user()?.into()))).collect()
    });
    let done = admin.ban(subject, name, since).await?;
    api.stored().await?;
    let names = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| snapshot.name(node)).collect();
    answer.old_nodes = if done.reaches_earlier { Vec::new() } else { api.old_nodes(&snapshot) };
    let gone = (&done.machines[..], answer.removed.as_deref());
    let users: Vec<_> = done.machines.iter().filter_map(|node| users.remove(node)).collect();
    answer.warnings = affected::by_ban(gone, &users, &jobs, &snapshot, &api.rules());
    answer.undone = done.undone;
    answer.unreached = api.unreached().await?;
    Ok(Json(Banned { machines: names(done.machines), spared: names(done.spared), ..answer }))
}

async fn is_known_user(api: &Api, user: &str) -> Result<bool, ApiError> {
    Ok(api.streams.own.user().as_deref() == Some(user)
        || !api.administration.policy.members(|known| known.user() == Some(user)).is_empty()
        || api.administration.has_invited(user.to_owned()).await?)
}

pub(super) async fn audit(
    State(api): State<Api>,
    Query(Parameters { since, .. }): Query<Parameters>,
) -> Result<Json<Vec<ActView>>, ApiError> {
    api.administration.audit(WallTime(since)).await.map(Json)
}

/// The requests about acts, which every member may make. Their bodies are CBOR.
pub(super) fn exchange_router(api: Api) -> Router {
    Router::new()
        .route("/v1/acts/digest", post(digest))
        .route("/v1/acts/pull", post(pull))
        .layer(DefaultBodyLimit::max(EXCHANGE_BODY_MAX))
        .with_state(api)
}

async fn digest(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Vec<u8>, ApiError> {
    let node = peer.node.ok_or_else(no_such_path)?;
    Ok(cbor::encode(&api.administration.compare(node, cbor::decode(&body).map_err(invalid)?)))
}

async fn pull(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Bytes, ApiError> {
    let node = peer.node.ok_or_else(no_such_path)?;
    let place = api.pages.part(&node.to_string(), PAGES_MAX).try_take();
    let place = place.ok_or_else(|| Code::TooManyRequests.error("read one page at a time"))?;
    let page = api.administration.page(cbor::decode(&body).map_err(invalid)?).await?;
    Ok(Bytes::from_owner(Unsent { page, _place: place }))
}

/// A page that keeps its place until the last byte is sent.
struct Unsent<T> {
    page: Vec<u8>,
    _place: T,
}

impl<T> AsRef<[u8]> for Unsent<T> {
    fn as_ref(&self) -> &[u8] {
        &self.page
    }
}
