//! Connects clients to the node of a job, for the files in its folder.

use axum::extract::{ConnectInfo, Path, State};
use axum::response::Response;

use super::find;
use crate::api::{ApiError, Code, messages};
use crate::content;
use crate::core::node::snapshot::JobSnapshot;
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::{Api, Peer};
use crate::daemon::views;
use crate::model::folder::FolderOf;
use crate::model::id::NodeId;
use crate::model::text::printable;
use crate::model::transfer::ToSource;
use crate::wire::stream::{TaskStream, join, send_first};

/// Connects a client to the node of a job. They talk with the messages of
/// [`folder`](crate::model::folder).
pub(in crate::daemon::http) async fn open(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let job = find(&api, &peer, job).await?.job;
    pass_on(&api, upgrade, connect(&api, &job).await?)
}

/// Opens a stream to the folder of a task.
pub(in crate::daemon::http) async fn stream_to(
    api: &Api,
    node: NodeId,
    folder: FolderOf,
) -> Result<TaskStream, String> {
    let mut stream = api.streams.open_files(node).await.map_err(|error| error.to_string())?;
    let sent = send_first(&mut stream, &ToSource::InTask(folder)).await;
    sent.map(|()| stream).map_err(|error| error.to_string())
}

/// Passes on what a client and a node say to each other.
pub(in crate::daemon::http) fn pass_on(
    api: &Api,
    upgrade: Upgrade,
    node: TaskStream,
) -> Result<Response, ApiError> {
    let place = api.reader()?;
    Ok(upgrade.accept(async move |client| {
        if let Some(client) = client {
            join(content::stream(client), content::stream(node)).await;
        }
        drop(place);
    }))
}

/// Opens a stream to the node of a job, and proves that this node is its home.
async fn connect(api: &Api, job: &JobSnapshot) -> Result<TaskStream, ApiError> {
    let id = views::id(job);
    if let Some(array) = &job.array {
        let index = crate::daemon::http::services::latest_replica(job)
            .or_else(|| array.spec.indexes.get(0))
            .unwrap_or_default();
        let message = format!("job {id} is an array: name the element whose files you mean");
        return Err(Code::IsArray.error(message).hint(format!("for example: {id}.{index}")));
    }
    let Some(node) = job.started_on() else {
        let state = messages::job_state(&views::job(job));
        let message = format!("there are no files yet: {state}");
        return Err(Code::NoFiles.error(message));
    };
    if !job.directory.is_empty() {
        let directory = printable(&job.directory);
        let message =
            format!("job {id} has no directory of its own: it uses {directory} on its node");
        let hint = format!("while it runs: gpuvine exec {id} -- ls");
        return Err(Code::NoFolder.error(message).hint(hint));
    }
    let element = job.element.map(|element| element.index);
    let folder = FolderOf { task: job.task, secret: job.secret, element };
    stream_to(api, node.id, folder).await.map_err(|why| {
        let message = format!("cannot reach {}, which has the files of job {id}: {why}", node.name);
        Code::NoAnswer.error(message)
    })
}
