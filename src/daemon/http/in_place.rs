//! Finds the nodes on which a job can run in its submitter's own directory.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, State};

use super::draft::draft;
use super::{Api, Peer};
use crate::api::ApiError;
use crate::api::client::in_place::{InPlace, InPlaceNodes};
use crate::core::policy::Action;
use crate::core::scheduler::placement::{could_fill, fits_always_on};
use crate::daemon::inbox::Request;
use crate::model::stream::{ToExecutor, ToHome};
use crate::model::time::Duration;

/// How long a node may take to look, with its file server.
const SEEN_WITHIN: Duration = Duration::from_secs(5);

pub(super) async fn nodes(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<InPlaceNodes>, ApiError> {
    api.check(&peer.user, Action::Submit)?;
    let InPlace { job, token } = serde_json::from_slice(&body)
        .map_err(|error| ApiError::new("bad_request", format!("invalid request: {error}")))?;
    let draft = draft(job, Vec::new(), String::new(), None)?;
    let folder = draft.command.chdir;
    let folder = folder.ok_or_else(|| ApiError::new("bad_request", "the job has no `chdir`"))?;
    let (need, node) = (draft.need, draft.node);
    let need = api.ask(|reply| Request::Need { need, node, reply }).await??;
    let mesh = api.ask(Request::Snapshot).await?;
    let known = mesh.nodes.values().filter(|node| node.may_run_tasks && !node.state.has_left());
    let known: Vec<_> = known.map(|node| node.report()).collect();
    // A laptop always sees its own directory, but gets only jobs that no server can run.
    let count = draft.gang.map_or(1, |gang| gang.nodes as usize);
    let needs_server = fits_always_on(&need, count, known.iter().copied());
    let fitting = known.iter().filter(|it| could_fill(&need, it) || it.may_have_more());
    let fitting = fitting.filter(|report| !(needs_server && report.sleeps()));
    let fitting: BTreeSet<_> = fitting.map(|report| report.node).collect();
    let owner = peer.account().await.unwrap_or_default();
    let question = |node| {
        let (folder, owner) = (folder.clone(), owner.clone());
        fitting.contains(&node).then_some(ToExecutor::Sees { folder, token, owner })
    };
    let answers = api.streams.ask(SEEN_WITHIN, question).await.into_iter();
    let seeing = answers.filter(|(_, answer)| matches!(answer, ToHome::Sees(true)));
    let seeing = seeing.map(|(node, _)| node.to_string()).collect();
    Ok(Json(InPlaceNodes { fitting: fitting.len(), seeing }))
}
