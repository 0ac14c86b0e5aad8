//! Requests for a job's output.

use std::sync::Arc;

use axum::extract::{ConnectInfo, Path, Query, State};
use axum::response::Response;
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::find_with_output;
use super::viewer::{Extent, viewer};
use crate::api::{ApiError, Code, attach, messages};
use crate::core::node::snapshot::{ElementSnapshot, JobSnapshot};
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::{Found, Request};
use crate::daemon::views;
use crate::model::stream::Latest;

/// Maximum number of clients that read logs at once. Each uses a stream to a node, and jobs need
/// streams too. A `run` that reconnects to its job does not count.
pub(in crate::daemon::http) const READERS_MAX: usize = 256;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::daemon::http) struct Which {
    stream: String,
    follow: bool,
    /// Where to start. `from_attempt` is the attempt that the offsets are about; `None`: the one
    /// that is read.
    from_attempt: Option<u64>,
    stdout: u64,
    stderr: u64,
    /// Only this many of the last lines of each output.
    tail: Option<u64>,
    /// Whether those lines have only the latest state of each progress bar.
    skip_redraws: bool,
    /// Only what was written since this time, or up to a little earlier.
    since: Option<String>,
    /// The number of an attempt, instead of the latest.
    attempt: Option<u64>,
    /// The index of another element of the same array, which the same task has run later. The
    /// output up to its end is wanted.
    last: Option<u32>,
}

impl Api {
    /// A place for a client that reads the output of a job.
    pub(in crate::daemon::http) fn reader(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.readers).try_acquire_owned().map_err(|_| {
            let message =
                format!("{READERS_MAX} clients are already reading output through this node");
            Code::TooManyReaders.error(message).hint("try again later")
        })
    }
}

fn no_such(attempt: u64, job: &JobSnapshot) -> ApiError {
    let ran = job.earlier.iter().map(|earlier| earlier.attempt).chain([job.attempt()]);
    let ran = messages::list(ran.map(|attempt| attempt.to_string()));
    let message = format!("job {} has no attempt {attempt}, only {ran}", views::id(job));
    Code::NoSuchAttempt.error(message)
}

/// Several elements of an array as if they were one.
async fn joined(api: &Api, first: JobSnapshot, last: u32) -> Result<JobSnapshot, ApiError> {
    let not_joined = || {
        let message = format!("the element with index {last} did not run in the same task later");
        Code::NotOneTask.error(message)
    };
    let mut element = first.element.ok_or_else(not_joined)?;
    let array = element.array;
    let found =
        api.ask(|reply| Request::Element { array, index: last, attempt: None, reply }).await??.job;
    let end = found.element.filter(|_| found.task == first.task).and_then(|last| last.output_to);
    element.output_to = Some(end.ok_or_else(not_joined)?);
    Ok(JobSnapshot { element: Some(element), ..first })
}

pub(in crate::daemon::http) async fn logs(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(which): Query<Which>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let wanted = match which.stream.as_str() {
        "stdout" => [Some(which.stdout), None],
        "stderr" => [None, Some(which.stderr)],
        "" | "both" => [Some(which.stdout), Some(which.stderr)],
        other => {
            let message = format!("unknown output `{other}`: use stdout, stderr or both");
            return Err(Code::BadStream.error(message));
        }
    };
    let since = which.since.map(|since| since.parse()).transpose().map_err(|error| {
        Code::BadTime.error(format!("`since` is not a time in ISO 8601: {error}"))
    })?;
    let found = find_with_output(&api, &peer, job).await?;
    let attempt = which.attempt.filter(|attempt| *attempt != found.job.attempt().0);
    let changes = match (attempt, which.last) {
        (None, None) => found.changes,
        (None, Some(last)) => watch::channel(joined(&api, found.job, last).await?).1,
        (Some(attempt), _) => {
            let earlier = match found.job.element {
                Some(ElementSnapshot { array, index, .. }) => {
                    let attempt = Some(attempt);
                    let ask = |reply| Request::Element { array, index, attempt, reply };
                    api.ask(ask).await?.ok().map(|earlier: Found| earlier.job)
                }
                None => found.job.at_end_of(attempt),
            };
            watch::channel(earlier.ok_or_else(|| no_such(attempt, &found.job))?).1
        }
    };
    let place = api.reader()?;
    let wanted = (which.from_attempt, wanted);
    let latest = Latest::new(which.tail, since);
    let extent = Extent { latest, skip_redraws: which.skip_redraws, all_attempts: false };
    let mut frames = viewer(&api, changes, wanted, extent, which.follow);
    Ok(upgrade.accept(async move |stream| {
        if let Some((mut reader, mut writer)) = stream.map(tokio::io::split) {
            let show = async {
                while let Some(frame) = frames.recv().await
                    && attach::write(&mut writer, &frame).await.is_ok()
                {}
                // Without this, a stream to another node could be cut off before its end.
                let _ = writer.shutdown().await;
            };
            let mut nothing = tokio::io::sink();
            tokio::select! {
                () = show => {}
                // Without output, nothing else notices that the client is gone. It sends nothing.
                _ = tokio::io::copy(&mut reader, &mut nothing) => {}
            }
        }
        drop(place);
    }))
}
