//! Requests to drain a node: it takes no new tasks, and its running tasks continue.

use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, State};
use axum::http::Request;
use axum::http::header::{CONTENT_TYPE, HOST};
use axum::response::{IntoResponse as _, Response};

use crate::api::admin::Drained;
use crate::api::json::Json;
use crate::api::{ApiError, Code, Drain, NodeView};
use crate::auth::Deed;
use crate::core::policy::Action;
use crate::daemon::http::admin::affected;
use crate::daemon::http::remote::{self, Asker};
use crate::daemon::http::{Api, Peer, stopping};
use crate::daemon::{inbox, views};
use crate::model::report::fits;

/// Drains a node or ends that. Answers when the change is on its disk.
pub(in crate::daemon::http) async fn drain(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Response, ApiError> {
    api.check(&peer.user, Action::Drain)?;
    let Drain { node, drained, reason } = serde_json::from_slice(&body)
        .map_err(|error| Code::BadRequest.error(format!("invalid request: {error}")))?;
    if !reason.as_deref().is_none_or(fits) {
        return Err(Code::ReasonTooLong.error("a reason may have at most 512 bytes"));
    }
    let node = match node {
        Some(name) => api.ask(|reply| inbox::Request::Resolve { name, reply }).await??,
        None => api.streams.me,
    };
    let before = api.ask(inbox::Request::Snapshot).await?;
    let was_drained = before.nodes.get(&node).is_some_and(|it| it.report().drained.is_some());
    // Users repeat the command to see how many jobs are left.
    let is_change = drained != was_drained || reason.is_some();
    let why = drained.then(|| reason.clone().unwrap_or_default());
    let response = match node == api.streams.me {
        true => {
            let node = drain_here(&api, why.clone()).await?;
            let warnings = match drained && !was_drained {
                true => affected::by_closing(&api, &peer, &before).await?,
                false => Vec::new(),
            };
            Json(Drained { node, warnings }).into_response()
        }
        false => {
            let body = serde_json::to_vec(&Drain { node: None, drained, reason });
            let request = Request::post("/v1/drain")
                .header(HOST, "gpuvine")
                .header(CONTENT_TYPE, "application/json")
                .body(Body::from(body.unwrap_or_default()))
                .map_err(|error| Code::BadRequest.error(error.to_string()))?;
            let asker = Asker::strongest(&api, &peer);
            remote::send(&api, &peer, node, request, asker).await?.0.map(Body::new)
        }
    };
    if is_change && response.status().is_success() {
        api.record(&peer, Deed::Drain { node: before.name(node), reason: why }, |_, _| false).await;
    }
    Ok(response)
}

async fn drain_here(api: &Api, why: Option<String>) -> Result<NodeView, ApiError> {
    let gpus = &api.streams.executor.launcher.gpus;
    if why.is_none() {
        // The driver may be another one by now, and jobs are waiting.
        gpus.check().await;
    }
    let is_drained = why.is_some();
    api.inbox.tell(inbox::Request::Drain(why)).await;
    api.stored().await?;
    // Its operator may switch the machine off as soon as this has answered.
    if is_drained && !api.inbox.until_handed_over().await {
        tracing::warn!("the other server has not taken all jobs of this node yet");
    }
    // This reading closes the driver of an idle node, so that a reset can follow at once.
    gpus.look_again().await;
    let snapshot = api.ask(inbox::Request::Snapshot).await?;
    let listed = views::nodes(&snapshot, &Default::default(), &api.admins());
    listed.into_iter().map(|listed| listed.node).find(|view| view.me).ok_or_else(stopping)
}
