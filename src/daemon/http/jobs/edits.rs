//! Connects `gpuvine sync` to the home of a job.

use axum::extract::{ConnectInfo, Path, Query, State};
use axum::response::Response;
use serde::Deserialize;

use super::find_whole;
use super::folder::pass_on;
use crate::api::{ApiError, Code};
use crate::daemon::files::ToStage;
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::Request;
use crate::daemon::views;
use crate::model::id::Attempt;
use crate::wire::stream::unframed;

#[derive(Deserialize)]
pub(in crate::daemon::http) struct Parameters {
    /// The attempt that has got the edits, unless the job waits.
    running: Option<u64>,
}

/// The client and the home talk with the messages of [`edits`](crate::model::edits). The home is
/// this node, or the server to which this node has handed the job.
pub(in crate::daemon::http) async fn open(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(Parameters { running }): Query<Parameters>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let snapshot = find_whole(&api, &peer, job).await?.job;
    let id = views::id(&snapshot);
    let job = snapshot.task.job;
    let Some(home) = api.ask(|reply| Request::KeeperOfEdits { job, reply }).await? else {
        return Err(Code::NoFiles.error(format!("job {id} takes edits only while it runs")));
    };

    let asked = ToStage::Edits(job, running.map(Attempt));
    let ends = api.streams.executor.ask_stage(home, &asked).await.map_err(|why| {
        Code::NoAnswer.error(format!("cannot reach {}, the home of job {id}: {why}", snapshot.home))
    })?;
    pass_on(&api, upgrade, unframed(ends))
}
