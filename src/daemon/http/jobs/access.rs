//! Connects users to their running jobs: to a port, or to a new process in the job.
//!
//! The home checks who asks and opens a stream to the node that runs the job. From then on it only
//! copies bytes.

use axum::extract::{ConnectInfo, Path, Query, State};
use axum::response::Response;
use serde::Deserialize;
use tokio::time::timeout;

use super::find_with_output;
use crate::api::{ApiError, Code, messages};
use crate::core::node::snapshot::{JobSnapshot, JobStatus};
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::{Api, Peer, stopping};
use crate::daemon::inbox::Found;
use crate::daemon::views;
use crate::model::access::{AccessTo, LoginName, NoAccess};
use crate::model::id::NodeId;
use crate::model::stream::{ToExecutor, ToHome};
use crate::model::time::Duration;
use crate::wire::stream::{Ends, StreamError, join, split, unframed};

/// Most access streams of one user. A browser opens up to six connections to a page, and each
/// stream also counts as one of the task streams to a node, which jobs need too.
const ACCESSES_MAX: usize = 128;

/// How long to wait for a job that has not started. The client asks again.
const STARTS_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::daemon::http) struct To {
    /// A port on localhost in the job, instead of a new process.
    port: Option<u16>,
    /// Only wait until the port is open.
    look: bool,
    /// The name that the user of the new process logs in with.
    login: Option<LoginName>,
}

/// Upgrades the connection to a stream to a running job.
pub(in crate::daemon::http) async fn access(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(To { port, look, login }): Query<To>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let Found { mut changes, .. } = find_with_output(&api, &peer, job).await?;
    let has_started = |job: &JobSnapshot| job.state == JobStatus::Running || job.state.is_ended();
    if let Ok(Err(_closed)) = timeout(STARTS_WITHIN, changes.wait_for(has_started)).await {
        return Err(stopping());
    }
    let job = changes.borrow().clone();
    let Some(node) = job.started_on().filter(|_| job.state == JobStatus::Running) else {
        return Err(not_running(&job));
    };
    let place = api.accesses.part(&job.owner, ACCESSES_MAX).try_take().ok_or_else(|| {
        let message = format!("{} already has {ACCESSES_MAX} connections to jobs", job.owner);
        Code::TooManyRequests.error(message).hint("close some of them")
    })?;
    let to = match port {
        Some(port) if look => AccessTo::PortOpen(port),
        Some(port) => AccessTo::Port(port),
        None => AccessTo::Process { login },
    };
    let request = ToExecutor::Access { task: job.task, to, secret: job.secret };
    let (ends, answer) = ask(&api, node.id, &request).await.map_err(|error| {
        let message = match error {
            // Nodes close a stream when they do not know its first message.
            StreamError::Closed => "it may have an earlier version of gpuvine".into(),
            error => error.to_string(),
        };
        Code::NoAnswer.error(format!("cannot reach the job on {}: {message}", node.name))
    })?;
    match answer {
        ToHome::Accessed => {}
        ToHome::NoAccess(NoAccess::NotRunning) => return Err(not_running(&job)),
        ToHome::NoAccess(NoAccess::PortClosed) => {
            let port = port.unwrap_or_default();
            let message = format!("nothing listens on port {port} in job {}", views::id(&job));
            return Err(Code::PortClosed.error(message));
        }
        ToHome::NoAccess(NoAccess::PortOfOther) => {
            let port = port.unwrap_or_default();
            let message = format!("another job on {} uses port {port}", node.name);
            let hint = "servers often take the next port then: see the output of your job";
            return Err(Code::PortOfOther.error(message).hint(hint));
        }
        ToHome::NoAccess(NoAccess::Other(why)) => return Err(Code::NoAccess.error(why)),
        _ => return Err(Code::NoAnswer.error(format!("unexpected answer from {}", node.name))),
    }
    Ok(upgrade.accept(async move |stream| {
        if let Some(stream) = stream {
            join(stream, unframed(ends)).await;
        }
        drop(place);
    }))
}

/// Opens a stream to a node with a request for access, and returns the answer with it.
pub(in crate::daemon::http) async fn ask(
    api: &Api,
    node: NodeId,
    request: &ToExecutor,
) -> Result<(Ends, ToHome), StreamError> {
    let stream = api.streams.open(node).await.map_err(std::io::Error::other)?;
    let mut ends = split(stream);
    ends.1.message(request).await?;
    let answer = ends.0.message().await?;
    Ok((ends, answer))
}

fn not_running(job: &JobSnapshot) -> ApiError {
    let state = messages::job_state(&views::job(job));
    let code = if job.state.is_ended() { Code::Ended } else { Code::NotRunning };
    code.error(format!("{state}: only running jobs can be accessed"))
}
