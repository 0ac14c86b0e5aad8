//! The API: HTTP over a Unix socket, and in part over streams of other nodes.

mod admin;
mod attach;
mod board;
mod clients;
mod hangup;
mod history;
mod jobs;
mod member_routes;
mod mesh;
mod node;
mod of_job;
mod openapi;
mod remote;
mod services;
mod submit;
mod usage_copies;

use std::sync::Arc;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post, put};
use axum::serve::IncomingStream;
use serde::Deserialize;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use self::admin::{members, rules};
use self::clients::{LocalClient, LocalClients};
use self::hangup::Hangup;
use self::jobs::{access, changes, elements, folder, logs, why};
pub(super) use self::node::maintenance::Maintenance;
use self::node::{disk, drain, gpus, lending, maintenance, tasks};
pub(super) use self::remote::RemoteClient;
use self::remote::RemoteClients;
use self::submit::revision::Revisions;
use self::submit::{adopt, files, in_place, revision};
use super::home::deliveries::Deliveries;
use super::host::unix_users;
use super::inbox::{self, Inbox};
use super::mesh::administration::Administration;
use super::services::Services;
use super::start::socket::{ApiSocket, listen_for_tasks};
use super::streams::Streams;
use super::watch::history::History;
use super::watch::observer::Observer;
use crate::api::json::Json;
use crate::api::{ApiError, Code, ErrorBody, messages};
use crate::core::policy::{Action, Denied, LocalUser, Principal, RemoteUser};
use crate::fs::permits::Permits;
use crate::model::id::{JobId, NodeId};
use crate::model::time::Duration;

/// Maximum size of a request body: a command with its arguments and environment, in base64.
const BODY_MAX: usize = 8 * 1024 * 1024;

/// How long the disk may take to store a change.
const STORED_WITHIN: Duration = Duration::from_secs(5);

const FOR_SANDBOXES: &str = "to let a sandbox or a container submit jobs, which run outside of it, \
                             the node's owner can set `allow_sandboxes = true` in config.toml";

/// Shared state of all handlers.
#[derive(Clone, Debug)]
pub(super) struct Api {
    inbox: Inbox,
    streams: Streams,
    services: Services,
    changes: watch::Receiver<u64>,
    deliveries: Deliveries,
    revisions: Revisions,
    /// Limits the number of clients that read logs.
    readers: Arc<Semaphore>,
    /// Limits the number of access streams of each user.
    accesses: Permits,
    /// Limits the number of requests that are passed on to other nodes.
    forwarded: remote::Forwarded,
    last_load: gpus::LastLoad,
    proofs: in_place::Proofs,
    administration: Arc<Administration>,
    /// Limits the number of pages of acts that wait for each node.
    pages: Permits,
    /// Held while a rule or the lending is changed, because each change starts from the last.
    changing: Arc<tokio::sync::Mutex<()>>,
    maintenance: Maintenance,
    observer: Observer,
    /// Limits the number of requests of each node about jobs and history.
    viewers: Permits,
}

impl Api {
    pub(super) fn new(
        inbox: Inbox,
        services: Services,
        changes: watch::Receiver<u64>,
        deliveries: Deliveries,
        administration: Arc<Administration>,
        maintenance: Maintenance,
    ) -> Self {
        let mesh = administration.mesh().to_string();
        let streams = services.streams.clone();
        Self {
            observer: Observer::new(streams.clone(), inbox.clone(), changes.clone(), mesh),
            viewers: Permits::default(),
            changing: Arc::default(),
            inbox,
            streams,
            services,
            changes,
            revisions: Revisions::new(deliveries.state_folder()),
            deliveries,
            readers: Arc::new(Semaphore::new(logs::READERS_MAX)),
            accesses: Permits::default(),
            forwarded: remote::Forwarded::default(),
            last_load: gpus::LastLoad::default(),
            proofs: in_place::Proofs::default(),
            administration,
            pages: Permits::default(),
            maintenance,
        }
    }

    fn history(&self) -> &History {
        &self.streams.executor.launcher.history
    }

    /// Checks whether a user may do something.
    fn check(&self, user: &User, action: Action<'_>) -> Result<(), ApiError> {
        let own = &self.streams.own;
        let home_user = own.user();
        let principal = match user {
            User::Job(job) => Principal::Job(*job),
            User::Local(user) => {
                Principal::User { user, home_user: home_user.as_deref(), rights: own.rights() }
            }
            User::Remote { name, is_admin } => Principal::Remote(RemoteUser {
                is_admin: *is_admin,
                name: name.as_deref(),
                home_user: home_user.as_deref(),
            }),
        };
        principal.check(action).map_err(|denied| match denied {
            Denied::Contained => Code::FromATask.error(messages::denied(denied)),
            Denied::NotAdmin if matches!(user, User::Local(user) if has_admin_id(user.uid)) => {
                Code::NotAllowed
                    .error("a sandbox cannot drain nodes, leave the mesh or administer it")
                    .hint("its user can run this command outside of the sandbox")
            }
            Denied::NoAdminRole => Code::NotAllowed
                .error(messages::denied(denied))
                .hint("run this on an admin's machine: `gpuvine nodes --json` says which are"),
            Denied::NoSubmitRole => Code::MayNotSubmit
                .error(own.why_no_jobs())
                .hint("join again with a ticket from `gpuvine invite --role node,submit`"),
            Denied::NotOwner { .. } | Denied::NotOwnerHere { .. } => {
                Code::NotYours.error(messages::denied(denied))
            }
            Denied::NotSameUser => {
                Code::NotAllowed.error(messages::denied(denied)).hint(messages::ONE_USER)
            }
            _ => Code::NotAllowed.error(messages::denied(denied)),
        })
    }

    /// Asks the event loop.
    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> inbox::Request,
    ) -> Result<T, ApiError> {
        self.inbox.ask(request).await.ok_or_else(stopping)
    }

    /// Waits until what the event loop has changed is on its disk.
    async fn stored(&self) -> Result<(), ApiError> {
        if matches!(timeout(STORED_WITHIN, self.ask(inbox::Request::Stored)).await, Ok(Ok(()))) {
            return Ok(());
        }
        let message = "the change applies now but is not on disk: it may be lost at a restart";
        Err(Code::NotStored.error(message).hint("see `gpuvine status`"))
    }
}

/// The parameters of the requests. Each request reads its own.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Parameters {
    /// Whether to add the running jobs of other nodes, or the members that were seen long ago.
    all: bool,
    /// Whether to list only the jobs of the user who asks.
    own: bool,
    /// Whether to answer only when the job has ended, or after some time.
    wait: bool,
    /// Whether to cancel without a grace period.
    now: bool,
    /// Whether the client wants to know how much input the task has taken.
    taken: bool,
    /// Where a job is submitted.
    directory: String,
    /// Whether to measure the current load of the GPUs. `None`: unless that was done recently.
    live: Option<bool>,
    /// The last change that the client knows; for the audit, a time in milliseconds since 1970.
    since: u64,
    /// What the user calls a new job.
    name: String,
}

/// Who makes a request.
#[derive(Clone, Debug)]
enum User {
    /// A task of this job, or the node that has submitted it.
    Job(JobId),
    /// A user of this machine.
    Local(LocalUser),
    /// A user of another node: the one that its membership names.
    Remote { name: Option<String>, is_admin: bool },
}

impl User {
    /// The same user, if it is of another node without the rights of an admin.
    fn as_owner(&self) -> Self {
        match self {
            Self::Job(_) | Self::Local(_) => self.clone(),
            Self::Remote { name, .. } => Self::Remote { name: name.clone(), is_admin: false },
        }
    }

    /// The same user without the rights of an admin, also on this machine.
    fn without_admin(&self) -> Self {
        match self {
            Self::Local(user) => Self::Local(LocalUser { is_admin: false, ..user.clone() }),
            Self::Job(_) | Self::Remote { .. } => self.as_owner(),
        }
    }
}

/// The client of a connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    user: User,
    /// The node that asks, if it is another one.
    node: Option<NodeId>,
    hangup: Hangup,
    /// Counts the connection of a local user.
    client: LocalClient,
}

impl Peer {
    /// The name of a local user's account.
    async fn account(&self) -> Option<String> {
        let User::Local(user) = &self.user else { return None };
        Some(unix_users::name_of(user.uid?).await)
    }

    /// The id of a local user.
    fn uid(&self) -> Option<u32> {
        match &self.user {
            User::Local(user) => user.uid,
            User::Job(_) | User::Remote { .. } => None,
        }
    }

    /// The user, with the name of a local user's account. A directory server may not answer, so
    /// this is only for requests that depend on it.
    async fn user_with_account(&self) -> User {
        match &self.user {
            User::Local(user) => {
                User::Local(LocalUser { account: self.account().await, ..user.clone() })
            }
            User::Job(_) | User::Remote { .. } => self.user.clone(),
        }
    }
}

impl Connected<IncomingStream<'_, LocalClients>> for Peer {
    fn connect_info(stream: IncomingStream<'_, LocalClients>) -> Self {
        let client = stream.remote_addr().clone();
        let user = LocalUser {
            uid: client.uid,
            account: None,
            is_admin: !client.is_sandboxed && has_admin_id(client.uid),
            is_contained: client.is_contained,
        };
        Self { user: User::Local(user), node: None, hangup: Hangup::of(stream.io()), client }
    }
}

/// Whether a client is root or the daemon's own user. Such a client is an admin outside of a
/// sandbox.
fn has_admin_id(uid: Option<u32>) -> bool {
    uid.is_some_and(|uid| uid == 0 || uid == rustix::process::geteuid().as_raw())
}

/// Refuses clients that may not use the API at all. Tasks run as users of this machine, but must
/// not submit or cancel jobs in those users' names: see `of_job`. Other nodes must have the same
/// user.
async fn check_client(
    State(api): State<Api>,
    ConnectInfo(mut peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if peer.node.is_some() && !remote::is_as_admin(&request) {
        peer.user = peer.user.as_owner();
    }
    let (head, body) = request.into_parts();
    let elsewhere = of_job::identify(&api, &mut peer, &head.headers, head.uri.path()).await?;
    request = Request::from_parts(head, body);
    if let Some(home) = elsewhere {
        return of_job::forward(&api, &peer, home, request).await;
    }
    if let Err(refusal) = api.check(&peer.user, Action::UseApi) {
        return Err(if peer.client.is_sandboxed { refusal.hint(FOR_SANDBOXES) } else { refusal });
    }
    request.extensions_mut().insert(ConnectInfo(peer));
    Ok(next.run(request).await)
}

fn router(api: Api) -> Router {
    let router = Router::new()
        .route("/v1/addresses", get(mesh::addresses))
        .route("/v1/admin/{node}/jobs", any(remote::forward))
        .route("/v1/admin/{node}/jobs/{*rest}", any(remote::forward))
        .route("/v1/admin/{node}/tasks/{job}/end", post(remote::forward))
        .route("/v1/admin/{node}/upgrade", any(remote::forward))
        .route("/v1/admin/{node}/upgrade/check", post(maintenance::check_elsewhere))
        .route("/v1/admin/{node}/upgrade/start", post(remote::forward))
        .route("/v1/audit", get(admin::audit))
        .route("/v1/bans", post(admin::ban))
        .route("/v1/cancellations", post(jobs::cancel::many))
        .route("/v1/changes", get(mesh::changes))
        .route("/v1/disk", get(disk::list))
        .route("/v1/disk/clean", post(disk::clean))
        .route("/v1/disk/delivered", post(disk::delivered))
        .route("/v1/disk/{node}/{task}/folder", post(disk::open_folder))
        .route(
            "/v1/jobs/{job}/follower",
            get(disk::follower).put(disk::follower).delete(disk::follower),
        )
        .route("/v1/drain", post(drain::drain))
        .route("/v1/events", get(board::events))
        .route("/v1/expel", post(mesh::expel))
        .route("/v1/explain", post(submit::explain::explain))
        .route("/v1/files/{manifest}", post(files::receive))
        .route("/v1/gpus", get(gpus::gpus))
        .route("/v1/in-place", post(in_place::nodes))
        .route("/v1/jobs", get(jobs::list).post(jobs::submit))
        .route("/v1/tasks/{job}/end", post(tasks::end))
        .route("/v1/jobs/{job}/hand-over", post(jobs::lasting::hand_over))
        .route("/v1/jobs/{job}/revision", put(revision::put))
        .route("/v1/leave", post(mesh::leave))
        .route("/v1/limits", get(rules::limits).post(rules::change_limit))
        .route("/v1/reservations", get(rules::reservations).post(rules::change_reservation))
        .route("/v1/lending", get(lending::show).post(lending::change))
        .route("/v1/lost", post(members::lost))
        .route("/v1/mesh", get(board::mesh))
        .route("/v1/mesh/all-jobs", get(board::all_jobs))
        .route("/v1/mesh/history", get(history::history))
        .route("/v1/mesh/jobs", get(board::jobs))
        .route("/v1/mesh/jobs/{job}", get(board::job))
        .route("/v1/mesh/usage", get(history::usage))
        .route("/v1/nodes", get(mesh::nodes))
        .route("/v1/nodes/{node}/jobs", any(remote::forward))
        .route("/v1/nodes/{node}/jobs/{*rest}", any(remote::forward))
        .route("/v1/openapi.json", get(openapi::document))
        .route("/v1/processes/{pid}/adopt", post(adopt::adopt))
        .route("/v1/reachability", get(maintenance::reachability))
        .route("/v1/services", get(services::list))
        .route("/v1/services/{owner}/{name}", post(services::call))
        .route("/v1/setup", get(maintenance::setup))
        .route("/v1/status", get(mesh::status))
        .route("/v1/tickets", post(admin::invite));
    let of_tasks = Router::new().route("/v1/ranks/{rank}/access", post(of_job::rank));
    with_layers(router, api.clone()).merge(of_tasks.with_state(api))
}

/// Adds what is the same for all clients.
fn with_layers(router: Router<Api>, api: Api) -> Router {
    router
        .route("/v1/jobs/{job}", get(jobs::show))
        .route("/v1/jobs/{job}/access", post(access::access))
        .route("/v1/jobs/{job}/attach", post(jobs::attach))
        .route("/v1/jobs/{job}/cancel", post(jobs::cancel::one))
        .route("/v1/jobs/{job}/detach", post(jobs::lasting::detach))
        .route("/v1/jobs/{job}/edited", get(revision::edited).put(revision::keep_edited))
        .route("/v1/jobs/{job}/edits", post(jobs::edits::open))
        .route("/v1/jobs/{job}/elements", get(elements::elements))
        .route("/v1/jobs/{job}/folder", post(folder::open))
        .route("/v1/jobs/{job}/hold", post(jobs::hold))
        .route("/v1/jobs/{job}/input", post(jobs::lasting::input))
        .route("/v1/jobs/{job}/logs", get(logs::logs))
        .route("/v1/jobs/{job}/metrics", get(jobs::metrics::metrics))
        .route("/v1/jobs/{job}/release", post(jobs::release))
        .route("/v1/jobs/{job}/requeue", post(changes::requeue))
        .route("/v1/jobs/{job}/revision", get(revision::get))
        .route("/v1/jobs/{job}/update", post(changes::update))
        .route("/v1/jobs/{job}/why", get(why::why))
        .merge(maintenance::upgrade_router())
        .fallback(async || no_such_path())
        .layer(axum::extract::DefaultBodyLimit::max(BODY_MAX))
        .layer(axum::middleware::from_fn_with_state(api.clone(), check_client))
        .with_state(api)
}

/// Serves local clients, and other nodes.
pub(super) async fn serve(
    listener: ApiSocket,
    remote_clients: mpsc::Receiver<RemoteClient>,
    api: Api,
) {
    let remote = member_routes::router(api.clone()).into_make_service_with_connect_info::<Peer>();
    let for_tasks = listen_for_tasks(api.streams.executor.launcher.files.program_folder()).await;
    let allows_sandboxes = api.streams.executor.launcher.extra.allow_sandboxes;
    let clients = LocalClients::new(listener, for_tasks, allows_sandboxes);
    let local = router(api).into_make_service_with_connect_info::<Peer>();
    let remote = axum::serve(RemoteClients(remote_clients), remote).into_future();
    let local = axum::serve(clients, local).into_future();
    if let Err(error) = tokio::try_join!(local, remote) {
        tracing::error!(%error, "the local API failed");
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.status();
        (status, Json(ErrorBody { error: self })).into_response()
    }
}

fn no_such_path() -> ApiError {
    Code::NoSuchPath.error("this path does not exist")
}

fn stopping() -> ApiError {
    Code::Stopping.error("the daemon is stopping")
}
