//! The list of `gpuvine services`, with the addresses that the user has open on this machine.

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use serde::Serialize;

use super::answer::Refusal;
use super::worker::Worker;
use crate::api::json::Json;
use crate::api::services::ServiceView;
use crate::cli::connect::running::Addresses;

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    service: ServiceView,
    /// The address of a running `gpuvine connect` for this service.
    address: Option<String>,
    /// The address of a running `gpuvine connect` for all models, if this service has models.
    models_address: Option<String>,
}

pub(super) fn routes(worker: Worker) -> Router {
    Router::new().route("/web/services", get(list)).with_state(worker)
}

async fn list(State(worker): State<Worker>) -> Result<Json<Vec<Row>>, Refusal> {
    worker
        .ask(|client| async move {
            let services = client.services(true).await?;
            let open = Addresses::read();
            let row = |service: ServiceView| Row {
                address: open.find(Some(&service), &client).filter(|_| service.allowed),
                models_address: open.find(None, &client).filter(|_| !service.models.is_empty()),
                service,
            };
            Ok(Json(services.into_iter().map(row).collect()))
        })
        .await
}
