//! Requests of tasks, on the socket that all tasks see.
//!
//! A task proves with its key who it is. It can look at its own job, change, requeue and cancel it,
//! and reach the job's other tasks. Requests about the job are passed on to its home, which checks
//! that this node has a task of it. A task that runs in place as its owner can also use the rest of
//! the API as that account, but never as an admin.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;

use super::attach::Upgrade;
use super::jobs::access;
use super::remote::{self, Asker, FOR_JOB};
use super::{Api, Peer, User};
use crate::api::{ApiError, Code, TASK_KEY_HEADER};
use crate::core::node::Input;
use crate::core::policy::LocalUser;
use crate::daemon::executor::local_tasks::LocalTask;
use crate::daemon::inbox;
use crate::model::access::{AccessTo, NoAccess};
use crate::model::id::{JobId, NodeId};
use crate::model::stream::{ToExecutor, ToHome};
use crate::wire::stream::{join, unframed};

/// What can follow the job in the path of such a request.
const VERBS: [&str; 4] = ["", "cancel", "requeue", "update"];

/// What only the daemon of a node can ask, for the `gpuvine run` of a job that has another home.
const VERBS_OF_WINDOW: [&str; 2] = ["detach", "input"];

/// Most streams of one task to the others of its job.
const STREAMS_MAX: usize = 2 * crate::model::gang::NODES_MAX as usize;

/// Sets the user of a request that is made for a job. Returns the home of that job, with the job,
/// if the request has to go there.
pub(super) async fn identify(
    api: &Api,
    peer: &mut Peer,
    headers: &HeaderMap,
    path: &str,
) -> Result<Option<(NodeId, JobId)>, ApiError> {
    if let Some(node) = peer.node {
        let job = headers.get(FOR_JOB).and_then(|it| it.to_str().ok()?.parse().ok());
        let verbs = [&VERBS[..], &VERBS_OF_WINDOW].concat();
        if let Some(job) = job.filter(|job| is_about(path, *job, &verbs)) {
            if !api.ask(|reply| inbox::Request::IsInvolved(job, node, reply)).await? {
                return Err(Code::NoSuchJob.error(format!("job {job} has no task there")));
            }
            peer.user = User::Job(job);
        }
        return Ok(None);
    }
    if !headers.contains_key(TASK_KEY_HEADER) {
        return Ok(None);
    }
    let (task, is_person) = task(api, headers)?;
    if is_about(path, task.job, &VERBS) {
        peer.user = User::Job(task.job);
        let home = task.home.lock().node;
        return Ok((home != api.streams.me).then_some((home, task.job)));
    }
    let user =
        LocalUser { uid: peer.uid(), account: None, is_admin: false, is_contained: !is_person };
    peer.user = User::Local(user);
    Ok(None)
}

fn task(api: &Api, headers: &HeaderMap) -> Result<(Arc<LocalTask>, bool), ApiError> {
    let key = headers.get(TASK_KEY_HEADER).map_or(&[][..], HeaderValue::as_bytes);
    // After a restart, the daemon may not have found the task yet.
    let unknown = || Code::NoAnswer.error("no task that runs on this node has this key");
    api.streams.executor.launcher.task_with_key(key).ok_or_else(unknown)
}

/// Whether a path has one of these verbs, and names this job or a part of it.
fn is_about(path: &str, job: JobId, verbs: &[&str]) -> bool {
    let Some(rest) = path.strip_prefix("/v1/jobs/") else { return false };
    let (name, verb) = rest.split_once('/').unwrap_or((rest, ""));
    let name = name.split(['.', '%']).next().unwrap_or_default();
    verbs.contains(&verb) && (name == job.to_string() || name == job.number().to_string())
}

/// Passes a request about a job on to its home.
pub(super) async fn forward(
    api: &Api,
    peer: &Peer,
    (home, job): (NodeId, JobId),
    request: Request,
) -> Result<Response, ApiError> {
    let (response, _) = remote::send(api, peer, home, request, Asker::Job(job)).await?;
    Ok(response.map(Body::new))
}

/// Upgrades the connection of a task to a stream to a new process in another task of its job.
pub(super) async fn rank(
    State(api): State<Api>,
    Path(rank): Path<usize>,
    headers: HeaderMap,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let (own, _) = task(&api, &headers)?;
    let unknown = || Code::Ended.error(format!("the job has no task {rank} that this node knows"));
    let &(node, task) = own.team.get(rank).ok_or_else(unknown)?;
    let place =
        api.accesses.part(&own.task.to_string(), STREAMS_MAX).try_take().ok_or_else(|| {
            Code::TooManyRequests.error(format!("the task already has {STREAMS_MAX} streams"))
        })?;
    api.inbox.input(Input::RequestLink(node)).await;
    let request = ToExecutor::Access { task, to: AccessTo::Process { login: None }, secret: 0 };
    let asked = access::ask(&api, node, &request).await;
    match asked.map_err(|error| Code::NoAnswer.error(error.to_string()))? {
        (ends, ToHome::Accessed) => Ok(upgrade.accept(async move |stream| {
            if let Some(stream) = stream {
                join(stream, unframed(ends)).await;
            }
            drop(place);
        })),
        (_, ToHome::NoAccess(NoAccess::NotRunning)) => {
            Err(Code::Ended.error(format!("task {rank} of the job has ended")))
        }
        _ => Err(Code::NoAnswer.error(format!("cannot enter task {rank} of the job"))),
    }
}
