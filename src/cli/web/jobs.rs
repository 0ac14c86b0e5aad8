//! What the page does with one job, with the rights of the user who started the command.

mod files;
mod lines;
mod log;
mod ports;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::routing::{get, post};
use serde::Deserialize;

use super::answer::Refusal;
use super::worker::Worker;
use crate::api::client::Client;
use crate::api::json::Json;
use crate::api::{CommandLine, JobView};
use crate::cli::{cancel, repeat};
use crate::client::elements::{self, Elements, Group};
use crate::client::failure::Diagnosis;

/// The rows of one page of the table of elements.
const ELEMENTS_MAX: usize = 20;

pub(super) fn routes(worker: Worker) -> Router {
    let ports = Router::new()
        .route("/web/jobs/{job}/ports", get(ports::list))
        .route("/web/jobs/{job}/ports/{port}", post(ports::open).delete(ports::close))
        .with_state(ports::Forwards::new(worker.clone()));
    Router::new()
        .route("/web/jobs/{job}/cancel", post(cancel))
        .route("/web/jobs/{job}/command", get(command))
        .route("/web/jobs/{job}/elements", get(list_elements))
        .route("/web/jobs/{job}/error", get(error))
        .route("/web/jobs/{job}/file", get(files::read))
        .route("/web/jobs/{job}/files", get(files::list))
        .route("/web/jobs/{job}/hint", get(hint))
        .route("/web/jobs/{job}/hold", post(hold))
        .route("/web/jobs/{job}/lines", get(lines::follow))
        .route("/web/jobs/{job}/links", get(lines::links))
        .route("/web/jobs/{job}/log", get(log::follow))
        .route("/web/jobs/{job}/release", post(release))
        .route("/web/jobs/{job}/rerun", post(rerun))
        .route("/web/jobs/{job}/search", get(lines::search))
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

/// How to repeat a failed job on the machine on which this server runs.
async fn hint(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<Option<String>>, Refusal> {
    worker.ask(|client| async move { Ok(Json(Diagnosis::look_up(&job, &client).await.hint)) }).await
}

/// The last error line of a failed job.
async fn error(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<Option<String>>, Refusal> {
    worker
        .ask(|client| async move {
            let (_, job) = client.find(&job).await?;
            Ok(Json(Diagnosis::of_output(&job, &client).await.error_line(&job)))
        })
        .await
}

async fn hold(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<JobView>, Refusal> {
    let hold = async |home: &Client, job: &str| home.hold(job).await;
    worker.ask(move |client| async move { Ok(Json(client.at_home(&job, hold).await?)) }).await
}

async fn release(
    State(worker): State<Worker>,
    Path(job): Path<String>,
) -> Result<Json<JobView>, Refusal> {
    let release = async |home: &Client, job: &str| home.release(job).await;
    worker.ask(move |client| async move { Ok(Json(client.at_home(&job, release).await?)) }).await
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
