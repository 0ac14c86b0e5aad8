//! Requests to explain the state of a job.

use axum::extract::{ConnectInfo, Path, State};

use super::find;
use crate::api::json::Json;
use crate::api::{ApiError, Why, messages};
use crate::core::node::snapshot::JobStatus;
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::Request;
use crate::daemon::views;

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
    let gpus = mesh.iter().flat_map(|mesh| mesh.nodes.values()).flat_map(|node| node.gpus());
    let id = job.task.job;
    if let Some(runs) = messages::measured_runs(gpus, |it| it.job == id || it.shown_job() == id) {
        why = format!("{why}; {runs}");
    }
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
