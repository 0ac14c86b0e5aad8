//! Cancels one job, or many with one request.

use axum::body::Bytes;
use axum::extract::{ConnectInfo, Path, Query, State};
use futures::future::join_all;

use super::{access, find, stored_change};
use crate::api::client::{CANCELLED_MAX, Cancellation, JobIds};
use crate::api::json::Json;
use crate::api::{ApiError, Code, JobView};
use crate::auth::Deed;
use crate::core::jobs::Input;
use crate::core::node::snapshot::{ElementSnapshot, JobSnapshot};
use crate::daemon::http::{Api, Parameters, Peer, User};
use crate::daemon::views;

/// Cancels a job, or an element of an array.
pub(in crate::daemon::http) async fn one(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(Parameters { now, .. }): Query<Parameters>,
) -> Result<Json<JobView>, ApiError> {
    let job = begin(&api, &peer, job, now).await?;
    finish(&api, &peer, job).await.map(Json)
}

/// Cancels jobs in their order, and stops before the first one that this user cannot cancel here.
/// Their records are stored together.
pub(in crate::daemon::http) async fn many(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(Parameters { now, .. }): Query<Parameters>,
    body: Bytes,
) -> Result<Json<Vec<Cancellation>>, ApiError> {
    let JobIds { jobs } = serde_json::from_slice(&body)
        .map_err(|error| Code::BadRequest.error(format!("cannot read the jobs: {error}")))?;
    if jobs.len() > CANCELLED_MAX {
        let message = format!("cannot cancel {} jobs with one request", jobs.len());
        return Err(Code::TooManyJobs.error(message).hint(format!("send at most {CANCELLED_MAX}")));
    }
    let mut begun = Vec::new();
    for job in jobs {
        let Ok(job) = begin(&api, &peer, job, now).await else { break };
        begun.push(finish(&api, &peer, job));
    }
    let answer = |done: Result<_, _>| done.map_or_else(Cancellation::Error, Cancellation::Job);
    Ok(Json(join_all(begun).await.into_iter().map(answer).collect()))
}

/// Tells the core to cancel a job. Returns the job as it was before.
async fn begin(api: &Api, peer: &Peer, job: String, now: bool) -> Result<JobSnapshot, ApiError> {
    let job = find(api, peer, job).await?.job;
    let change = match job.element {
        Some(task) if job.gang.is_some() => {
            let message = "a task of a job over several nodes cannot be cancelled alone";
            let hint = format!("to cancel the job: gpuvine cancel {}", task.array);
            return Err(Code::NotWhole.error(message).hint(hint));
        }
        Some(ElementSnapshot { array, index, .. }) => Input::CancelElement { array, index, now },
        None => Input::Cancel { job: job.task.job, now },
    };
    api.inbox.job(change).await;
    Ok(job)
}

/// Waits until a cancellation is stored, and records it if the job is that of another user.
async fn finish(api: &Api, peer: &Peer, job: JobSnapshot) -> Result<JobView, ApiError> {
    let changed = stored_change(api, peer, &job, job.element.is_none()).await;
    if !job.state.is_ended() {
        let deed = Deed::Cancel { job: views::id(&job), owner: job.owner.clone() };
        let is_own = move |api: &Api, user: &User| {
            api.check(user, access(job.task.job, &job.owner, job.realm)).is_ok()
        };
        api.record(peer, deed, is_own).await;
    }
    changed.map(|job| views::job(&job))
}
