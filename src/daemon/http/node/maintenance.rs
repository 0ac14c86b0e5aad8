//! Requests of `gpuvine upgrade` and `gpuvine doctor`.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Path, Query, Request, State};
use axum::http::header::HOST;
use axum::response::Response;
use axum::routing::{get, post};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::api::json::Json;
use crate::api::maintenance::{Checked, ProgramView, Reach, Setup};
use crate::api::{ApiError, Code, JobStatus};
use crate::auth::Deed;
use crate::clock;
use crate::config::Config;
use crate::core::node::snapshot::{NodeSnapshot, Snapshot};
use crate::core::policy::Action;
use crate::daemon::http::remote::{self, Asker};
use crate::daemon::http::{Api, Peer, no_such_path};
use crate::daemon::inbox;
use crate::daemon::mesh::reach::answers_at;
use crate::daemon::upgrade::{Health, Upgrades, in_upgrade};
use crate::fs::permits::Permits;
use crate::model::files::FileHash;
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::model::report::GpuHealth;
use crate::model::time::{Duration, WallTime};
use crate::runtime::shown_program;

/// With how many members the connections are tried, and how long one may take to try this node.
const TRIED_MAX: usize = 3;
const DIALLED_WITHIN: Duration = Duration::from_secs(4);

/// Most bytes of a [`Dialled`].
const DIALLED_BYTES_MAX: usize = 1024;

/// The state of these requests.
#[derive(Clone, Debug)]
pub(in crate::daemon) struct Maintenance {
    upgrades: Arc<Upgrades>,
    setup: Setup,
    /// Limits how often each member is dialled at once.
    dials: Permits,
}

impl Maintenance {
    pub(in crate::daemon) fn new(config: &Config, upgrades: Arc<Upgrades>) -> Self {
        let program = shown_program(&config.paths.dir.join("tasks")).join("gpuvine");
        let setup = Setup { program, nvml_library: config.nvml_library.clone() };
        Self { upgrades, setup, dials: Permits::default() }
    }

    pub(in crate::daemon::http) fn refuse_in_trial(&self) -> Result<(), ApiError> {
        if self.upgrades.is_trial() { Err(in_upgrade()) } else { Ok(()) }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::daemon::http) struct Parameters {
    offset: u64,
    hash: String,
}

impl Parameters {
    fn hash(&self) -> Result<FileHash, ApiError> {
        let wrong = |_| Code::BadRequest.error("invalid request: `hash` is no BLAKE3 hash");
        self.hash.parse().map_err(wrong)
    }
}

pub(in crate::daemon::http) fn upgrade_router() -> Router<Api> {
    Router::new()
        .route("/v1/upgrade", get(program).put(receive).delete(discard))
        .route("/v1/upgrade/check", post(check))
        .route("/v1/upgrade/start", post(start))
}

impl Api {
    /// The upgrades of this node, for a client that may make them.
    fn upgrades(&self, peer: &Peer) -> Result<&Arc<Upgrades>, ApiError> {
        let upgrades = &self.maintenance.upgrades;
        self.check(&peer.user, Action::Upgrade { is_allowed: upgrades.is_allowed })?;
        Ok(upgrades)
    }
}

async fn program(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Result<Json<ProgramView>, ApiError> {
    // An admin may look also if the operator allows no upgrades.
    api.check(&peer.user, Action::Upgrade { is_allowed: true })?;
    let jobs = api.ask(|reply| inbox::Request::Jobs { all: false, reply }).await?;
    let attached = jobs.iter().filter(|job| !job.detached && !job.details().lasts);
    let waiting = attached.filter(|job| job.state == JobStatus::Waiting).count();
    let view = api.maintenance.upgrades.view(api.upgrades(&peer).is_ok(), waiting).await;
    view.map(Json).map_err(|error| Code::Failed.error(format!("cannot read the program: {error}")))
}

async fn receive(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(Parameters { offset, .. }): Query<Parameters>,
    part: Bytes,
) -> Result<Json<Value>, ApiError> {
    api.upgrades(&peer)?.receive(offset, part).await.map(|()| Json(json!({})))
}

async fn discard(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Result<Json<Value>, ApiError> {
    api.upgrades(&peer)?.discard().await.map(|()| Json(json!({})))
}

async fn check(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(parameters): Query<Parameters>,
) -> Result<Json<Checked>, ApiError> {
    let (upgrades, hash) = (api.upgrades(&peer)?, parameters.hash()?);
    // The check runs the program, so the audit must have it before.
    let snapshot = api.ask(inbox::Request::Snapshot).await?;
    let deed = Deed::Upgrade { node: snapshot.name(snapshot.me), hash: hash.to_string() };
    match peer.node {
        Some(node) => {
            let by = format!("an admin on {}", snapshot.name(node));
            api.administration.record_here(by, &deed).await;
        }
        None => api.record(&peer, deed, |_, _| false).await,
    }
    api.stored().await.map_err(not_stored)?;
    upgrades.check(hash).await.map(Json)
}

async fn start(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(parameters): Query<Parameters>,
) -> Result<Json<Value>, ApiError> {
    let (upgrades, hash) = (api.upgrades(&peer)?, parameters.hash()?);
    let snapshot = api.ask(inbox::Request::Snapshot).await?;
    let gpus = snapshot.nodes.get(&snapshot.me).into_iter().flat_map(NodeSnapshot::gpus);
    let before = Health {
        has_links: api.ask(inbox::Request::Status).await?.status.links > 0,
        working_gpus: gpus.filter(|gpu| !matches!(gpu.health, GpuHealth::Broken(_))).count(),
    };
    api.stored().await.map_err(not_stored)?;
    upgrades.start(hash, before).await.map(|()| Json(json!({})))
}

fn not_stored(_: ApiError) -> ApiError {
    Code::NotStored.error("the node cannot write to its state directory: is the disk full?")
}

/// Lets another node check a program, which runs it there, and records that.
pub(in crate::daemon::http) async fn check_elsewhere(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(node): Path<String>,
    Query(parameters): Query<Parameters>,
    request: Request,
) -> Result<Response, ApiError> {
    let hash = parameters.hash()?.to_string();
    let snapshot = api.ask(inbox::Request::Snapshot).await?;
    api.check_admin(&peer)?;
    // The answer may never come.
    if let Ok(node) = node.parse() {
        api.record(&peer, Deed::Upgrade { node: snapshot.name(node), hash }, |_, _| false).await;
    }
    remote::forward(State(api), ConnectInfo(peer), request).await
}

pub(in crate::daemon::http) async fn setup(State(api): State<Api>) -> Json<Setup> {
    Json(api.maintenance.setup)
}

/// The answer of a member that was asked to dial.
#[derive(Debug, Serialize, Deserialize)]
struct Dialled {
    is_reached: bool,
    now: WallTime,
}

/// What every member may ask for.
pub(in crate::daemon::http) fn member_router(api: Api) -> Router {
    Router::new().route("/v1/dial-back", post(dial_back)).with_state(api)
}

/// Whether a daemon answers at an address that a member reports.
async fn reaches(snapshot: &Snapshot, node: NodeId) -> bool {
    let addresses = |node| snapshot.nodes.get(&node).map(|it| it.report().addresses.clone());
    let own = addresses(snapshot.me).unwrap_or_default();
    let mut addresses = addresses(node).unwrap_or_default();
    // Container bridges have the same address on every machine.
    addresses.retain(|address| !own.contains(address));
    answers_at(&addresses).await
}

async fn dial_back(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Result<Json<Dialled>, ApiError> {
    let node = peer.node.ok_or_else(no_such_path)?;
    let place = api.maintenance.dials.part(&node.to_string(), 1).try_take();
    let _place = place.ok_or_else(|| Code::TooManyRequests.error("ask once at a time"))?;
    let is_reached = reaches(&api.ask(inbox::Request::Snapshot).await?, node).await;
    Ok(Json(Dialled { is_reached, now: clock::wall() }))
}

/// Tries TCP connections in both directions with some members, first with those that stay on.
pub(in crate::daemon::http) async fn reachability(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Result<Json<Vec<Reach>>, ApiError> {
    let snapshot = api.ask(inbox::Request::Snapshot).await?;
    let mut others = snapshot.in_join_order();
    others.retain(|node| node.state.is_alive() && node.report().node != snapshot.me);
    others.order_by_key(|node| node.report().sleeps());
    let tries = others.iter().take(TRIED_MAX).map(|node| node.report().node).map(async |node| {
        let asked = async {
            let request =
                Request::post("/v1/dial-back").header(HOST, "gpuvine").body(Body::empty());
            let (response, _place) =
                remote::send(&api, &peer, node, request.ok()?, Asker::User).await.ok()?;
            let body = axum::body::to_bytes(Body::new(response.into_body()), DIALLED_BYTES_MAX);
            let Dialled { is_reached, now } = serde_json::from_slice(&body.await.ok()?).ok()?;
            let ahead = (i128::from(clock::wall().0) - i128::from(now.0)) / 1_000;
            Some((is_reached, i64::try_from(ahead).ok()?))
        };
        let (outgoing, asked) =
            tokio::join!(reaches(&snapshot, node), timeout(DIALLED_WITHIN, asked));
        let (incoming, clock_ahead_secs) = asked.ok().flatten().unzip();
        Reach { node: snapshot.name(node), outgoing, incoming, clock_ahead_secs }
    });
    Ok(Json(join_all(tries).await))
}
