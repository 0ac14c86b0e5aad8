//! What the page does with one job, with the rights of the user who started the command.

mod files;
mod lines;
mod log;
mod ports;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};

use super::answer::Refusal;
use super::worker::Worker;
use crate::api::client::{Client, Metrics};
use crate::api::json::Json;
use crate::api::{CommandLine, JobView};
use crate::cli::{cancel, repeat, show};
use crate::client::comparison::{Comparison, Ranking};
use crate::client::elements::{self, Elements, Group};
use crate::client::failure::Diagnosis;
use crate::client::user;
use crate::model::id::whole_job;
use crate::results::indexes::account_of;

/// The rows of one page of the table of elements.
const ELEMENTS_MAX: usize = 20;

pub(super) fn routes(worker: Worker) -> Router {
    let ports = Router::new()
        .route("/web/jobs/{job}/ports", get(ports::list))
        .route("/web/jobs/{job}/ports/{port}", post(ports::open).delete(ports::close))
        .with_state(ports::Forwards::new(worker.clone()));
    Router::new()
        .route("/web/comparison", get(compare))
        .route("/web/jobs/{job}/cancel", post(cancel))
        .route("/web/jobs/{job}/command", get(command))
        .route("/web/jobs/{job}/commit", get(commit))
        .route("/web/jobs/{job}/diagnosis", get(diagnosis))
        .route("/web/jobs/{job}/elements", get(list_elements))
        .route("/web/jobs/{job}/file", get(files::read))
        .route("/web/jobs/{job}/files", get(files::list))
        .route("/web/jobs/{job}/hint", get(hint))
        .route("/web/jobs/{job}/hold", post(set_held::<true>))
        .route("/web/jobs/{job}/lines", get(lines::follow))
        .route("/web/jobs/{job}/links", get(lines::links))
        .route("/web/jobs/{job}/log", get(log::follow))
        .route("/web/jobs/{job}/metrics", get(metrics))
        .route("/web/jobs/{job}/release", post(set_held::<false>))
        .route("/web/jobs/{job}/rerun", post(rerun))
        .route("/web/jobs/{job}/search", get(lines::search))
        .route("/web/owner", get(owner))
        .with_state(worker)
        .merge(ports)
}

async fn cancel(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<JobView>, Refusal> {
    worker.ask(|client| async move { Ok(Json(cancel::cancel(&client, &job, false).await?)) }).await
}

/// Only the home of a job has its whole command line.
async fn command(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<Option<CommandLine>>, Refusal> {
    worker.ask(|client| async move { Ok(Json(client.find(&job).await?.1.command_line)) }).await
}

/// The start of the job's git commit, and whether the job's files differ from that commit.
async fn commit(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<Option<String>>, Refusal> {
    worker.ask(|client| async move { Ok(Json(commit_of(&job, &client).await?)) }).await
}

async fn commit_of(job: &str, client: &Client) -> Result<Option<String>, Refusal> {
    let whole = whole_job(job);
    let (home, job) = client.find(whole).await?;
    let Some(revision) = show::revision_of(&job.id, &home, client).await else { return Ok(None) };
    let is_clean = revision.diff.is_empty() && revision.untracked.is_empty();
    Ok(Some(format!("{:.12}{}", revision.commit, if is_clean { "" } else { ", with changes" })))
}

/// The owner of the user's own jobs.
async fn owner(State(worker): State<Worker>) -> Result<Json<String>, Refusal> {
    worker.ask(|client| async move { Ok(Json(user::owner(&client).await?)) }).await
}

async fn metrics(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<Metrics>, Refusal> {
    let read = async |home: &Client, job: &str| home.metrics(job, usize::MAX).await;
    worker.ask(move |client| async move { Ok(Json(client.at_home(&job, read).await?)) }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Compared {
    /// With commas.
    #[serde(default)]
    jobs: String,
    sort: Option<String>,
}

async fn compare(
    State(worker): State<Worker>,
    Query(Compared { jobs, sort }): Query<Compared>,
) -> Result<Json<Comparison>, Refusal> {
    let jobs: Vec<String> = jobs.split_terminator(',').map(Into::into).collect();
    let ranking = Ranking { metric: sort, takes_best: false };
    let compare = move |client| async move {
        Ok(Json(Box::pin(Comparison::of(&jobs, &ranking, 1, &client)).await?))
    };
    worker.ask(compare).await
}

/// What the page says about the end of a job.
#[derive(Default, Serialize)]
struct Findings {
    /// The last error line, with the element or node that has printed it.
    error: Option<String>,
    /// What the user can do on the machine on which this server runs.
    hint: Option<String>,
    /// The files of the job that are not on that machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<String>,
}

async fn diagnosis(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<Findings>, Refusal> {
    let diagnose = move |client| async move {
        let missing = account_of(&job).and_then(|account| account.line(&job));
        let Some((job, diagnosis)) = Diagnosis::look_up(&job, &client).await else {
            return Ok(Json(Findings { missing, ..Findings::default() }));
        };
        Ok(Json(Findings { error: diagnosis.error_line(&job), hint: diagnosis.hint, missing }))
    };
    worker.ask(diagnose).await
}

/// The page does not use this route, but it is released.
async fn hint(worker: State<Worker>, job: Path<String>) -> Result<Json<Option<String>>, Refusal> {
    Ok(Json(diagnosis(worker, job).await?.0.hint))
}

async fn set_held<const IS_HELD: bool>(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<JobView>, Refusal> {
    let change = async |home: &Client, job: &str| {
        if IS_HELD { home.hold(job).await } else { home.release(job).await }
    };
    worker.ask(move |client| async move { Ok(Json(client.at_home(&job, change).await?)) }).await
}

/// Returns the id of the new job.
async fn rerun(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<String>, Refusal> {
    worker.ask(|client| async move { Ok(Json(repeat::rerun(&job, &client).await?)) }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rows {
    state: Option<Group>,
    #[serde(default)]
    first: usize,
}

async fn list_elements(
    State(worker): State<Worker>,
    Path(job): Path<String>,
    Query(Rows { state, first }): Query<Rows>,
) -> Result<Json<Elements>, Refusal> {
    let rows = first..first.saturating_add(ELEMENTS_MAX);
    let list =
        move |client| async move { Ok(Json(elements::list(&job, state, rows, &client).await?)) };
    worker.ask(list).await
}
