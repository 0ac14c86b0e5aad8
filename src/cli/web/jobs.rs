//! What the page does with one job, with the rights of the user who started the command.

mod files;
mod log;
mod ports;

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::{get, post};

use super::answer::Refusal;
use super::worker::Worker;
use crate::api::json::Json;
use crate::api::{CommandLine, JobView};
use crate::cli::cancel;
use crate::client::history::advice;

pub(super) fn routes(worker: Worker) -> Router {
    let ports = Router::new()
        .route("/web/jobs/{job}/ports", get(ports::list))
        .route("/web/jobs/{job}/ports/{port}", post(ports::open).delete(ports::close))
        .with_state(ports::Forwards::new(worker.clone()));
    Router::new()
        .route("/web/jobs/{job}/cancel", post(cancel))
        .route("/web/jobs/{job}/command", get(command))
        .route("/web/jobs/{job}/file", get(files::read))
        .route("/web/jobs/{job}/files", get(files::list))
        .route("/web/jobs/{job}/hint", get(hint))
        .route("/web/jobs/{job}/log", get(log::follow))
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
    worker.ask(|client| async move { Ok(Json(advice::look_up(&job, &client).await)) }).await
}
