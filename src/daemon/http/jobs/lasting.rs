//! Requests about attached jobs that last: to hand one over, to send its input, and to detach it.

use axum::body::Bytes;
use axum::extract::{ConnectInfo, Path, Query, Request, State};
use axum::response::{IntoResponse as _, Response};
use serde::Deserialize;

use super::{change_job, find_whole, user_input};
use crate::api::client::HandOver;
use crate::api::json::Json;
use crate::api::{ApiError, Code, JobStatus, JobView, messages};
use crate::core::jobs::Input;
use crate::daemon::http::attach::{Upgrade, feed};
use crate::daemon::http::remote::{self, Asker};
use crate::daemon::http::submit::accepted::until_safe;
use crate::daemon::http::submit::draft::check_results;
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::{self, Found, Lasting};
use crate::daemon::views;
use crate::model::change::JobChange;
use crate::model::id::JobId;
use crate::model::task::SharedSpec;

#[derive(Debug, Deserialize)]
pub(in crate::daemon::http) struct From {
    stdin: u64,
}

/// Gives an attached job holders, and lets this daemon download its results if its `gpuvine run`
/// does not. Answers when the job does not need this machine any more, or with the reason why it
/// does. After the end of the job, the request says that `gpuvine run` is done with the results.
pub(in crate::daemon::http) async fn hand_over(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<Json<JobView>, ApiError> {
    let HandOver { results, details } = serde_json::from_slice(&body)
        .map_err(|error| Code::BadRequest.error(format!("invalid hand-over: {error}")))?;
    results.as_ref().map_or(Ok(()), check_results)?;
    let Found { job: found, changes } = find_whole(&api, &peer, job).await?;
    let job = found.task.job;
    let Some(command) = command_of(&api, job).await?.filter(|_| !found.detached) else {
        api.deliveries.retry(job);
        return Ok(Json(views::job(&found)));
    };
    let lends_files = api.check_files(&command, &peer, true).await.is_err();
    if lends_files && found.state == JobStatus::Starting {
        // Another transfer would only slow this one down.
        return Err(Code::NotReady.error(format!("job {job} is getting its files")));
    }

    let mut warnings = Vec::new();
    match results {
        Some(files) if files.are_new_files() => {
            api.deliveries.add_new_files(job, peer.uid(), files, details);
        }
        Some(results) => {
            let added = api.deliveries.add(job, peer.uid(), results, details).await;
            warnings.extend(added.err().map(|error| {
                format!("only this command can download the results: {}", error.message)
            }));
        }
        None => {}
    }
    let begin = |reply| inbox::Request::Lasting(Lasting::Begin { job, lends_files, reply });
    warnings.extend(until_safe(api.ask(begin).await?, &changes).await.1);
    Ok(Json(JobView { warnings: Some(warnings), ..views::job(&changes.borrow()) }))
}

/// Upgrades the connection to one for the input of a lasting job.
pub(in crate::daemon::http) async fn input(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(From { stdin: from }): Query<From>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let found = find_whole(&api, &peer, job).await?.job;
    let job = found.task.job;
    if !found.details().lasts {
        return Err(Code::BadRequest.error(format!("job {job} takes no input on this route")));
    }
    if let Some(home) = api.ask(|reply| inbox::Request::HomeOf(job, reply)).await? {
        let path = format!("/v1/jobs/{job}/input?stdin={from}");
        return remote::pass_on(&api, &peer, (home, &path), request, Asker::Job(job)).await;
    }
    let upgrade = Upgrade::of(&mut request)?;
    let (sender, input, taken) = user_input();
    api.inbox.tell(inbox::Request::Lasting(Lasting::Input { job, from, input })).await;
    Ok(upgrade.accept(async move |stream| match stream {
        Some(stream) => feed(stream, sender, taken).await,
        None => sender.closed().await,
    }))
}

/// Makes a job independent of its `gpuvine run`, which then ends.
pub(in crate::daemon::http) async fn detach(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let found = find_whole(&api, &peer, job).await?.job;
    let job = found.task.job;
    let may_have_window = found.details().grace_secs.is_some() && !found.state.is_ended();
    if found.detached && !may_have_window {
        return Ok(Json(views::job(&found)).into_response());
    }
    if found.state.is_ended() {
        let state = messages::job_state(&views::job(&found));
        return Err(Code::Ended.error(format!("{state}: it cannot be detached")));
    }
    if let Some(home) = api.ask(|reply| inbox::Request::HomeOf(job, reply)).await? {
        let path = format!("/v1/jobs/{job}/detach");
        return remote::pass_on(&api, &peer, (home, &path), request, Asker::Job(job)).await;
    }
    let Some(command) = command_of(&api, job).await? else {
        return Err(Code::NotReady.error(format!("job {job} is being handed over")));
    };
    if command.terminal {
        let message = format!("job {job} has a terminal, so it cannot be detached");
        return Err(Code::BadRequest.error(message).hint("to keep a shell, start it in tmux"));
    }

    // A home that has taken the job over has its files.
    let needs_run = found.details().lasts
        && found.details().lends_files
        && found.state != JobStatus::Running
        && api.has_lender(&command);
    if needs_run {
        let message = format!("job {job} gets its files from `gpuvine run` until it has started");
        return Err(Code::NotReady.error(message));
    }
    let change = Input::Update(job, Box::new(JobChange::detach()));
    let changed = change_job(&api, &peer, &found, change).await?;
    if !changed.detached {
        let message = format!("`gpuvine run` has not handed job {job} over yet");
        return Err(Code::NotReady.error(message));
    }
    Ok(Json(views::job(&changed)).into_response())
}

async fn command_of(api: &Api, job: JobId) -> Result<Option<SharedSpec>, ApiError> {
    api.ask(|reply| inbox::Request::Lasting(Lasting::Command(job, reply))).await
}
