//! Requests that change a job's time limit, priority or name, or start it again.

use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Path, Request, State};
use axum::response::{IntoResponse, Response};
use futures::future::join_all;
use tokio::time::timeout;

use super::{change_job, find, find_whole};
use crate::api::json::Json;
use crate::api::{ApiError, Code, JobView, messages};
use crate::clock;
use crate::core::jobs::Input;
use crate::core::node::snapshot::{JobSnapshot, JobStatus};
use crate::core::scheduler::eligibility::Bookings;
use crate::daemon::http::submit::draft::{check_name, check_priority};
use crate::daemon::http::{Api, Peer, of_job};
use crate::daemon::inbox::{self, Found};
use crate::daemon::views;
use crate::model::access::NoAccess;
use crate::model::change::{JobChange, REQUEUES_MAX, SECS_MAX, TaskChange};
use crate::model::command_line::STEPS_MAX;
use crate::model::gang::NODES_MAX;
use crate::model::stream::{ToExecutor, ToHome};
use crate::model::time::Duration;

/// How long a job may take to start, and its node to answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(4);

pub(in crate::daemon::http) async fn update(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let change: JobChange = serde_json::from_slice(&body)
        .map_err(|error| Code::BadRequest.error(format!("invalid change: {error}")))?;
    let job = find_whole(&api, &peer, job).await?.job;
    check(&change, &job)?;
    api.check_caps(job.user(api.streams.me), change.priority, change.time_limit_secs)?;
    if let Some(secs) = change.time_limit_secs.filter(|_| job.array.is_none()) {
        check_extension(&api, &job, Some(secs).filter(|secs| *secs > 0)).await?;
    }
    let id = job.task.job;
    if let Some(home) = api.ask(|reply| inbox::Request::HomeOf(id, reply)).await? {
        let request = Request::post(format!("/v1/jobs/{id}/update")).header("host", "gpuvine");
        let request =
            request.body(Body::from(body)).map_err(|_| crate::daemon::http::no_such_path())?;
        return of_job::forward(&api, &peer, (home, id), request).await;
    }
    let job = change_job(&api, &peer, &job, Input::Update(id, Box::new(change.clone()))).await?;
    if !is_changed(&job, &change) {
        let message = format!("job {id} is not changed: it is moving to another home");
        return Err(Code::NotStored.error(message).hint("try again"));
    }
    if let Some(secs) = change.time_limit_secs.filter(|_| job.array.is_none()) {
        let job = started(&api, &peer, id.to_string()).await?;
        if matches!(job.state, JobStatus::Starting | JobStatus::Running) {
            let limit = TaskChange::TimeLimit(Some(secs).filter(|secs| *secs > 0));
            let told = tell(&api, &peer, &job, limit).await;
            told.map_err(|error| error.hint("it keeps its old time limit there: try again"))?;
        }
    }
    Ok(Json(views::job(&job)).into_response())
}

fn check(change: &JobChange, job: &JobSnapshot) -> Result<(), ApiError> {
    if job.state.is_ended() {
        let state = messages::job_state(&views::job(job));
        return Err(Code::Ended.error(format!("{state}: it cannot be changed")));
    }
    let is_service = job.details().service.is_some();
    if is_service && (change.name.is_some() || change.at_once.is_some()) {
        return Err(Code::BadService
            .error("the name and the replicas of a service change only with `gpuvine serve`"));
    }
    change.priority.map_or(Ok(()), check_priority)?;
    let steps = change.steps.as_deref().unwrap_or_default();
    let mut names = change.name.iter().chain(steps.iter().map(|step| &step.name));
    names.try_for_each(|name| check_name(name))?;
    let has_too_many = steps.iter().any(|step| step.ranks.len() > NODES_MAX as usize);
    let wrong = if change.at_once.is_some() && job.array.is_none() {
        format!("job {} is not an array, so it has no limit on its elements", job.task.job)
    } else if change.time_limit_secs > Some(SECS_MAX) {
        "a time limit must be shorter than a century: use 0 for none".to_owned()
    } else if steps.len() > STEPS_MAX || has_too_many || !steps.is_empty() && job.array.is_some() {
        format!("a job keeps at most {STEPS_MAX} steps, and an array none")
    } else {
        return Ok(());
    };
    Err(Code::BadRequest.error(wrong))
}

/// Refuses a time limit with which a running job would stay on GPUs that are reserved for others.
async fn check_extension(api: &Api, job: &JobSnapshot, secs: Option<u64>) -> Result<(), ApiError> {
    let (mesh, rules) = (api.ask(inbox::Request::Snapshot).await?, api.rules_in_force());
    let bookings = Bookings::new(&rules, clock::wall());
    let user = job.user(mesh.me);
    let reports = mesh.nodes.values().map(|node| node.report());
    let tasks = reports.flat_map(|report| report.tasks().map(move |lease| (report, lease)));
    let mut own = tasks.filter(|(_, lease)| lease.shown_job() == job.task.job);
    own.find_map(|task| bookings.obstacle_to_extension(task, user, secs)).map_or(Ok(()), |it| {
        Err(Code::BadTimeLimit.error(format!("job {} cannot run so long: {it}", job.task.job)))
    })
}

/// A node that is not sure to be the home ignores a change.
fn is_changed(job: &JobSnapshot, change: &JobChange) -> bool {
    let limit = job.details().time_limit_secs;
    let at_once = job.array.as_ref().and_then(|array| array.spec.at_once);
    change.time_limit_secs.is_none_or(|secs| secs == limit.unwrap_or(0))
        && change.at_once.is_none_or(|it| it == at_once.unwrap_or(0))
        && change.priority.is_none_or(|priority| priority == job.priority)
        && change.name.as_ref().is_none_or(|name| *name == job.name)
}

pub(in crate::daemon::http) async fn requeue(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
) -> Result<Json<JobView>, ApiError> {
    let job = started(&api, &peer, job).await?;
    let view = views::job(&job);
    let id = &view.id;
    let refusal = if job.array.is_some() || job.gang.is_some() && job.element.is_some() {
        format!("{id} cannot be requeued: name a whole job, or one element of an array")
    } else if job.details().forbids_requeue {
        format!("job {id} has --no-requeue")
    } else if !job.detached {
        format!("job {id} is not detached, so its input cannot be sent again")
    } else if job.details().lends_files {
        format!("job {id} has got its files from `gpuvine run`: cancel it, and use `gpuvine rerun`")
    } else if job.element.map_or(job.earlier.len() as u64, |it| it.attempt) >= REQUEUES_MAX as u64 {
        format!("job {id} has run {REQUEUES_MAX} times: submit it again")
    } else if job.state == JobStatus::Running {
        let element = job.element.map(|element| element.index);
        return match tell(&api, &peer, &job, TaskChange::Requeue(element)).await? {
            true => Ok(Json(view)),
            false => Err(Code::Ended.error(format!("job {id} has just ended"))),
        };
    } else {
        let message = format!("{}: only running jobs can be requeued", messages::job_state(&view));
        let code = if job.state.is_ended() { Code::Ended } else { Code::NotRunning };
        return Err(code.error(message));
    };
    Err(Code::NoRequeue.error(refusal))
}

/// Finds a job, and waits for a moment if it is starting.
async fn started(api: &Api, peer: &Peer, job: String) -> Result<JobSnapshot, ApiError> {
    let Found { mut changes, .. } = find(api, peer, job).await?;
    let _ = timeout(ANSWERS_WITHIN, changes.wait_for(|it| it.state != JobStatus::Starting)).await;
    Ok(changes.borrow().clone())
}

/// Tells all nodes that run a job. Returns whether one of them still does.
async fn tell(
    api: &Api,
    peer: &Peer,
    job: &JobSnapshot,
    change: TaskChange,
) -> Result<bool, ApiError> {
    let mut tasks = vec![job.clone()];
    for rank in 1..job.gang.as_ref().map_or(1, |gang| gang.nodes) {
        tasks.push(find(api, peer, format!("{}.{rank}", job.task.job)).await?.job);
    }
    let tell_one = async |task: &JobSnapshot| {
        let node = task.started_on().ok_or_else(|| Code::NotRunning.error("it is starting"))?;
        let request = ToExecutor::Change { task: task.task, change, secret: task.secret };
        let why = match timeout(ANSWERS_WITHIN, api.streams.ask_node(node.id, &request)).await {
            Ok(Ok(ToHome::Changed)) => return Ok(true),
            Ok(Ok(ToHome::NoAccess(NoAccess::NotRunning))) => return Ok(false),
            Ok(Ok(ToHome::NoAccess(NoAccess::Other(why)))) => why,
            _ => "it does not answer, or has an earlier version of gpuvine".to_owned(),
        };
        Err(Code::NoAnswer.error(format!("cannot change the job on {}: {why}", node.name)))
    };
    let told = join_all(tasks.iter().map(tell_one)).await;
    let runs = told.iter().any(|it| matches!(it, Ok(true)));
    // One task that ends for a requeue takes the others with it.
    let is_enough = runs && matches!(change, TaskChange::Requeue(_));
    told.into_iter().find_map(Result::err).filter(|_| !is_enough).map_or(Ok(runs), Err)
}
