//! Requests about services, and what a submission needs to be or to call one.

use std::collections::BTreeMap;

use axum::extract::{ConnectInfo, Path, Query, State};
use axum::response::Response;
use serde_bytes::ByteBuf;

use super::attach::Upgrade;
use super::{Api, Parameters, Peer, stopping};
use crate::api::json::Json;
use crate::api::services::{ServiceView, choose};
use crate::api::{ApiError, Code, Submit, messages};
use crate::clock;
use crate::core::node::snapshot::JobSnapshot;
use crate::core::policy::files::user_of_files;
use crate::core::service::{Catalog, Version};
use crate::daemon::inbox::Request;
use crate::model::compat::task::{Encoded, TaskOptions};
use crate::model::contact::ContactLimit;
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::model::service::{ServiceSpec, ServiceState, VERSIONS_MAX};
use crate::model::service_call::{CALLED_MAX, Claim, Intent, Pass, address_variable};

/// Most services of one user.
const OF_USER_MAX: usize = 64;

/// The name of a user in their jobs. A directory server is asked only if the membership has none.
pub(super) async fn account(api: &Api, peer: &Peer) -> String {
    match api.streams.own.user() {
        Some(user) => user,
        None => peer.account().await.unwrap_or_else(|| "unknown".into()),
    }
}

fn identity(api: &Api, account: &str) -> String {
    user_of_files(api.streams.own.user(), account, api.streams.me)
}

pub(super) async fn list(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(Parameters { live, .. }): Query<Parameters>,
) -> Json<Vec<ServiceView>> {
    if live != Some(false) {
        api.services.refresh().await;
    }
    Json(views(&api, &account(&api, &peer).await, api.check_admin(&peer).is_ok()))
}

fn views(api: &Api, account: &str, is_admin: bool) -> Vec<ServiceView> {
    let catalog = api.services.catalog.borrow();
    let mut versions: Vec<_> = catalog.iter().collect();
    versions.order_by_key(|version| (version.name(), &version.owner, version.listing.rank()));
    versions.into_iter().map(|version| view(api, (account, is_admin), &catalog, version)).collect()
}

fn view(
    api: &Api,
    (account, is_admin): (&str, bool),
    catalog: &Catalog,
    version: &Version,
) -> ServiceView {
    let Version { owner, listing, .. } = version;
    let spec = &listing.service.spec;
    let failure = listing.service.failure.as_ref();
    let allowed = api.services.may_call(&Claim::Account(account.into()), version);
    let server = listing.service.server.as_ref();
    let exposed = server.is_some_and(|server| server.is_exposed) && (allowed || is_admin);
    let server = server.filter(|_| allowed).cloned().unwrap_or_default();
    let machine = owner
        .strip_prefix(&format!("{}@", listing.account))
        .and_then(|id| id.parse::<NodeId>().ok());
    let state = match listing.state {
        _ if !api.services.hears(version) => "unreachable",
        ServiceState::Idle if failure.is_none() => "idle",
        ServiceState::Failing | ServiceState::Idle => "failing",
        ServiceState::Ready => "ready",
        ServiceState::Starting => "starting",
        ServiceState::Stopping => "stopping",
        ServiceState::Waiting => "waiting",
    };
    ServiceView {
        name: spec.name.clone(),
        owner: machine
            .map_or_else(|| owner.clone(), |node| format!("{}@{}", listing.account, node.short())),
        owner_id: owner.clone(),
        job: listing.job.to_string(),
        state: state.into(),
        reason: if allowed {
            messages::service_state(version, api.services.hears(version))
        } else if exposed {
            format!("you may not call it; {}", messages::SERVICE_IS_EXPOSED)
        } else {
            "you may not call it".into()
        },
        current: catalog
            .current(owner, &spec.name)
            .is_some_and(|current| current.listing.job == listing.job),
        proven: listing.service.is_proven(),
        own: *owner == identity(api, account),
        allowed,
        allow: spec.allow.clone(),
        replicas_ready: listing.ready.len(),
        replicas_wanted: listing.demand.map(|demand| demand.wanted),
        replicas_min: spec.least,
        replicas_max: spec.most,
        nodes: listing.nodes.clone(),
        connections: listing.load,
        connections_waiting: listing.demand.map(|demand| demand.waiting.min(listing.load)),
        wait_millis: listing.demand.and_then(|demand| demand.wait_millis),
        http: server.is_http,
        exposed,
        models: server.models,
        paths: spec.paths.clone(),
        serves_models: server.serves_models,
        needs_key: server.needs_key,
        takes_any_host: server.takes_any_host,
        failed_replica: failure.map(|failure| format!("{}.{}", listing.job, failure.index)),
    }
}

/// Upgrades the connection to one with a replica.
pub(super) async fn call(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path((owner, name)): Path<(String, String)>,
    Query(intent): Query<Intent>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let claim = Claim::Account(account(&api, &peer).await);
    let call = api.services.call((&owner, &name), &claim, intent).await?;
    Ok(upgrade.accept(async move |stream| {
        if let Some(stream) = stream {
            call.join(stream).await;
        }
    }))
}

/// Makes an array of a submission that is a service. Returns the options for its nodes.
pub(super) async fn prepare(
    api: &Api,
    submit: &mut Submit,
    account: &str,
) -> Result<TaskOptions, ApiError> {
    let mut options = TaskOptions::default();
    if submit.details.service.is_none() && submit.details.calls.is_empty() {
        return Ok(options);
    }
    api.services.refresh().await;
    if let Some(service) = &mut submit.details.service {
        service.spec.check().map_err(|why| Code::BadService.error(why))?;
        service.spec.generation = next_generation(api, &service.spec, account)?;
        options.serves = Some(service.spec.clone());
        submit.name.clone_from(&service.spec.name);
        submit.array = Some("0".into());
        // A replica serves on without its home, which replaces it without waiting for its end.
        submit.contact_limit = Some(ContactLimit::MAX);
    }
    if !submit.details.calls.is_empty() {
        let services = called(&views(api, account, false), &submit.details.calls)?;
        let mesh = api.ask(Request::Snapshot).await?;
        let proof: ByteBuf =
            mesh.nodes.get(&mesh.me).ok_or_else(stopping)?.report().proof.clone().into();
        let key = &api.streams.executor.launcher.job_files.key;
        let sign = |service: (String, String)| {
            let withholds_key = service.0 != identity(api, account) && !submit.details.passes_key;
            key.sign(Pass { account: account.into(), proof: proof.clone(), service, withholds_key })
        };
        options.calls = Some(Encoded::new(&services.into_iter().map(sign).collect()));
    }
    Ok(options)
}

/// A generation above those of all known versions. The time orders it after unknown ones.
fn next_generation(api: &Api, spec: &ServiceSpec, account: &str) -> Result<u64, ApiError> {
    let catalog = api.services.catalog.borrow();
    let owner = identity(api, account);
    let own = || catalog.iter().filter(|version| version.owner == owner);
    let same = own().filter(|version| version.name() == spec.name);
    let latest = same.map(|version| version.listing.service.spec.generation).max();
    // Half of the room for versions is for updates.
    if latest.is_none()
        && (own().count() >= OF_USER_MAX || catalog.iter().count() >= VERSIONS_MAX / 2)
    {
        let message =
            format!("a user may have {OF_USER_MAX} services, and a mesh {}", VERSIONS_MAX / 2);
        return Err(Code::BadService
            .error(message)
            .hint("end one with `gpuvine services stop NAME`"));
    }
    Ok(clock::wall().0.max(latest.unwrap_or(0).saturating_add(1)))
}

/// The owner and the name of each service of `--service`.
fn called(all: &[ServiceView], names: &[String]) -> Result<Vec<(String, String)>, ApiError> {
    if names.len() > CALLED_MAX {
        return Err(Code::BadService.error(format!("a job can call at most {CALLED_MAX} services")));
    }
    let mut called = BTreeMap::new();
    for text in names {
        let ServiceView { owner_id, name, .. } =
            choose(all, text, |service| service.is_named(text))?;
        let service = (owner_id.clone(), name.clone());
        let variable = address_variable(name);
        if *called.entry(variable.clone()).or_insert_with(|| service.clone()) != service {
            return Err(Code::BadService
                .error(format!("two services would be in {variable}: leave out one")));
        }
    }
    Ok(called.into_values().collect())
}

/// The replica that stands for a service in `logs` and `exec`: one that runs, or else the last.
pub(super) fn latest_replica(job: &JobSnapshot) -> Option<u32> {
    let service = job.details().service.as_ref()?;
    let array = job.array.as_ref()?;
    let running = array.positions.running.iter().map(|(first, _)| *first).max();
    // The last element never runs, and others may wait for GPUs.
    let last = array.spec.indexes.len().saturating_sub(array.waiting.max(1) + 1);
    running.or_else(|| Some(service.failure.as_ref()?.index)).or(Some(last))
}
