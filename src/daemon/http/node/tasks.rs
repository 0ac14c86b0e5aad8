//! Ends the tasks of any job on this node: its machine belongs to somebody, who may need it.

use std::collections::BTreeSet;

use axum::extract::{ConnectInfo, Path, Query, State};

use crate::api::json::Json;
use crate::api::{ApiError, Code, JobReason, JobView};
use crate::auth::Deed;
use crate::core::node::snapshot::JobSnapshot;
use crate::core::policy::Action;
use crate::daemon::http::{Api, Parameters, Peer};
use crate::daemon::{inbox, views};
use crate::model::task::AttemptId;
use crate::model::task::Outcome;
use crate::model::time::Duration;

pub(in crate::daemon::http) async fn end(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(text): Path<String>,
    Query(Parameters { now, .. }): Query<Parameters>,
) -> Result<Json<JobView>, ApiError> {
    api.check(&peer.user, Action::EndTasks)?;
    let snapshot = api.ask(inbox::Request::Snapshot).await?;
    let own = snapshot.nodes.get(&snapshot.me);
    let leases: Vec<_> = own.into_iter().flat_map(|own| own.report().leases()).collect();
    let jobs = leases.iter().map(|lease| lease.shown_job());
    let jobs: BTreeSet<_> = jobs.filter(|job| job.is_meant_by(&text)).collect();
    let running = snapshot.jobs_of_others().into_iter();
    let found = running.filter(|found| jobs.contains(&found.task.job)).collect::<Vec<_>>();
    let [job] = &found[..] else {
        let message = format!("no job of another node that runs here is meant by `{text}`");
        return Err(Code::NoSuchJob.error(message));
    };
    let launcher = &api.streams.executor.launcher;
    let grace = if now { Duration::ZERO } else { launcher.grace };
    for lease in leases.iter().filter(|lease| lease.shown_job() == job.task.job) {
        let task = AttemptId { job: lease.job, attempt: lease.attempt }.task(0);
        if let Ok(Some(task)) = launcher.table.find(task, &launcher.files).await {
            let why = format!("ended by the owner of {} or an admin", launcher.name);
            let _ = task.interrupted.set(Outcome::failed(why));
            task.stop(grace).await;
        }
    }
    tracing::info!(job = %job.task.job, "ending the tasks of a job: somebody asked for it here");
    let deed = Deed::Cancel { job: job.task.job.to_string(), owner: job.owner.clone() };
    api.record(&peer, deed, |_, _| false).await;
    let job = JobSnapshot { reason: Some(JobReason::Cancelling), ..job.clone() };
    Ok(Json(views::job(&job)))
}
