//! Requests to explain the state of a job, or where a new one would run.

use std::cmp::Reverse;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, Path, State};

use super::find;
use crate::api::{ApiError, Explained, ExplainedNode, Why, messages};
use crate::core::node::snapshot::JobStatus;
use crate::core::policy::Action;
use crate::core::scheduler::placement::{self, Choice, closeness};
use crate::daemon::http::submit::draft::{draft, parse};
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::Request;
use crate::daemon::views;
use crate::model::report::NodeState;

pub(in crate::daemon::http) async fn why(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
) -> Result<Json<Why>, ApiError> {
    let job = find(&api, &peer, job).await?.job;
    let mesh = match job.state {
        JobStatus::Waiting | JobStatus::Running => Some(api.ask(Request::Snapshot).await?),
        _ => None,
    };
    let candidates = mesh.as_ref().filter(|_| job.state == JobStatus::Waiting);
    let candidates = candidates.map(|mesh| mesh.candidates(&job));
    let mut why = messages::explanation(&job, candidates.as_ref());
    if let Some(closeness) = mesh.and_then(|mesh| mesh.closeness(&job)) {
        why = format!("{why}; {}", messages::closeness(closeness));
    }
    let pipeline = job.details().pipeline.as_ref();
    if let Some(shared) =
        pipeline.and_then(|it| it.shared.first()).filter(|_| !job.state.is_ended())
    {
        why = format!(
            "{why}; it runs only on {}, which has the shared {}",
            shared.node_name, shared.path
        );
    }
    Ok(Json(Why { why, job: views::job(&job), candidates }))
}

pub(in crate::daemon::http) async fn explain(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Explained>, ApiError> {
    api.check(&peer.user, Action::Submit)?;
    let submit = parse(&body)?;
    let replicas = submit.details.service.as_ref().map(|service| service.spec.most);
    let has_several = submit.array.is_some() && replicas != Some(1);
    let mut draft = draft(submit, Vec::new(), String::new(), None)?;
    let (need, node) = (draft.need, draft.node);
    let need = api.ask(|reply| Request::Need { need, node, reply }).await??;
    let mesh = api.ask(Request::Snapshot).await?;
    let living = mesh.nodes.values().filter(|node| node.state.is_alive() && node.may_run_tasks);
    let user = api.streams.own.user();
    let account_on = user.is_none().then_some(mesh.me);
    let owner = user.or(peer.account().await).unwrap_or_default();
    let is_preemptible = draft.command.grace_secs().is_some();
    let (kept, fleet): (Vec<_>, Vec<_>) = living.map(|node| node.report()).partition(|it| {
        it.is_closed_to(account_on, &owner)
            || !is_preemptible && it.is_borrowed_by(account_on, &owner)
    });
    let all = placement::explain(&need, draft.gang.map_or(1, |gang| gang.nodes as usize), &fleet);
    if let Some(pipeline) = &mut draft.command_line.details.pipeline {
        let fitting = all.iter().filter(|it| !matches!(it.2, Choice::Never | Choice::NotAlwaysOn));
        let open = fitting
            .map(|it| it.0)
            .filter(|it| it.state == NodeState::Serving && it.allows(account_on, &owner));
        // A shared path would keep its jobs waiting while the owner has taken the node back.
        let (lent, mut servers): (Vec<_>, Vec<_>) =
            open.partition(|it| it.is_borrowed_by(account_on, &owner));
        if has_several && need.gpus > 0 {
            // All elements run on that node, so the tightest fit would be the slowest.
            let candidate = |node| Some(mesh.nodes.get(&node)?.candidate(&need));
            let room = |node| candidate(node).map(|it| (it.free, it.matching));
            servers.sort_by_cached_key(|report| Reverse(room(report.node)));
        }
        pipeline.nodes =
            servers.into_iter().chain(lent).map(|report| report.node.to_string()).collect();
    }
    let nodes = all.into_iter().filter_map(|(report, gpus, choice)| {
        let mut why =
            messages::choice(choice, &need, mesh.nodes.get(&report.node)?.candidate(&need));
        why.extend(closeness(&gpus).map(|it| format!("; {}", messages::closeness(it))));
        let gpus = gpus.iter().map(|gpu| gpu.index).collect();
        Some(ExplainedNode {
            name: report.name.clone(),
            chosen: choice == Choice::Chosen,
            gpus,
            why,
        })
    });
    let nodes = nodes.chain(kept.into_iter().map(|it| ExplainedNode {
        name: it.name.clone(),
        chosen: false,
        gpus: Vec::new(),
        why: messages::list(messages::node_problems(it)),
    }));
    Ok(Json(Explained { command_line: draft.command_line, nodes: nodes.collect() }))
}
