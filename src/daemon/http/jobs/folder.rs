//! Connects clients to the node of a job, for the files in its folder.

use axum::extract::{ConnectInfo, Path, State};
use axum::response::Response;

use super::find;
use crate::api::{ApiError, Code, messages};
use crate::content::{self, FetchError, Selection, in_time, while_wanted};
use crate::core::node::snapshot::JobSnapshot;
use crate::daemon::executor::folder::telling;
use crate::daemon::home::tasks::Tasks;
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::{Api, Peer};
use crate::daemon::views;
use crate::model::folder::{FolderOf, FromFolder, ToFolder};
use crate::model::id::NodeId;
use crate::model::results::Wanted;
use crate::model::text::printable;
use crate::model::transfer::ToSource;
use crate::wire::stream::{TaskStream, join, send_first, split, unframed};

/// Connects a client to the node of a job. They talk with the messages of
/// [`folder`](crate::model::folder).
pub(in crate::daemon::http) async fn open(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let job = find(&api, &peer, job).await?.job;
    let first = connect(&api, &job).await?;
    if job.gang.is_none() || job.element.is_some() {
        return pass_on(&api, upgrade, first);
    }

    let place = api.reader()?;
    Ok(upgrade.accept(async move |client| {
        if let Some(client) = client
            && let Err(error) = serve_all(&api, &job, content::stream(client), first).await
        {
            tracing::debug!(%error, "a stream with the files of several nodes has ended");
        }
        drop(place);
    }))
}

/// Answers a request for results from all nodes of a job. Other requests go to its first node.
async fn serve_all(
    api: &Api,
    job: &JobSnapshot,
    client: TaskStream,
    mut first: TaskStream,
) -> Result<(), FetchError> {
    let mut client = split(client);
    let request: ciborium::Value = in_time(client.0.message()).await?;
    let Ok(ToFolder::Get(wanted @ Wanted { changed: true, .. })) = request.deserialized() else {
        send_first(&mut first, &request).await?;
        join(unframed(client), content::stream(first)).await;
        return Ok(());
    };
    drop(first);

    let places = job.gang.iter().flat_map(|gang| &gang.tasks).skip(1);
    let others = places.map_while(|task| Some(&task.place.as_ref()?.node));
    let nodes: Vec<_> = job.started_on().into_iter().chain(others).map(|node| node.id).collect();
    let first = FolderOf { task: job.task, secret: job.secret, element: None };
    let tasks = Tasks { streams: &api.streams, first, nodes: &nodes };
    let phase = job.state.phase();

    let selection = Selection::new(&wanted.patterns).map_err(std::io::Error::other)?;
    let (_sender, left) = tokio::sync::watch::channel(0);
    let listed = telling(&mut client.1, &left, async { Ok(tasks.join(&wanted, phase).await) });
    let served = match while_wanted(&mut client.0, listed).await?? {
        Ok(joined) => joined.serve(selection, &mut client).await,
        Err(FetchError::Refused(why)) => Ok(client.1.message(&FromFolder::Refused { why }).await?),
        // The client takes that for a lost connection, and asks again.
        Err(error @ FetchError::Stream(_)) => Err(error),
        Err(error) => {
            let why = format!("not all nodes of the job answer: {error}");
            Ok(client.1.message(&FromFolder::Refused { why }).await?)
        }
    };
    client.1.close().await;
    served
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
    // Between two attempts, the files are those of the last one. Only its first node is known.
    let last = job.earlier.last().filter(|_| job.started_on().is_none() && job.gang.is_none());
    let last = last.and_then(|last| job.at_end_of(last.attempt.0));
    let job = last.as_ref().unwrap_or(job);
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
