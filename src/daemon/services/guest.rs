//! Checks each request of a caller who may use only some paths of a service.
//!
//! The node of the replica does that, because callers control their own machines.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use hyper::header::UPGRADE;
use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::Services;
use crate::api::{ApiError, Code};
use crate::core::policy::offer::Offer;
use crate::daemon::executor::gate::{Gate, Serves};
use crate::model::service_call::Intent;
use crate::model::task::TaskId;
use crate::model::text::{printable, shorten};
use crate::proxy::{Upstream, exchange};
use crate::wire::stream::TaskStream;

/// One connection of such a caller.
pub(super) struct Guest {
    services: Services,
    task: TaskId,
    gate: Arc<Gate>,
    offer: Offer,
    /// The connection to the server for the first request. Each later request gets its own.
    first: Mutex<Option<TcpStream>>,
}

impl Guest {
    pub(super) fn new(
        services: Services,
        (task, gate): (TaskId, Arc<Gate>),
        offer: Offer,
        server: TcpStream,
    ) -> Self {
        Self { services, task, gate, offer, first: Mutex::new(Some(server)) }
    }

    fn refusal(&self, request: &Request) -> ApiError {
        let Serves { spec, .. } = &self.gate.serves;
        let asked = format!("{} {}", request.method(), request.uri().path());
        let offered = match &self.offer {
            Offer::Paths(paths) => paths.join(","),
            _ => "inference".into(),
        };
        Code::NotAllowed.error(format!(
            "{} offers only {offered}, not `{}`: its owner can offer more with `serve --paths`",
            spec.name,
            shorten(printable(&asked), 200)
        ))
    }
}

impl Upstream for Guest {
    async fn open(&self, _: Intent) -> Result<TaskStream, ApiError> {
        let first = self.first.lock().take();
        if let Some(server) = first {
            return Ok(Box::new(server));
        }
        let server = self.gate.connect(self.task, &self.services.launcher().files).await;
        match server.and_then(|server| server.set_nodelay(true).map(|()| server)) {
            Ok(server) => Ok(Box::new(server)),
            Err(error) => Err(Code::NoAnswer.error(format!("the replica is gone: {error}"))),
        }
    }

    async fn answer(&self, mut request: Request) -> Result<Response, ApiError> {
        if !self.offer.includes(request.method().as_str(), request.uri().path()) {
            return Err(self.refusal(&request));
        }
        // After an upgrade to HTTP/2, the connection would carry requests for any path.
        let mut protocols = request.headers().get_all(UPGRADE).iter();
        if protocols.any(|name| !name.as_bytes().eq_ignore_ascii_case(b"websocket")) {
            request.headers_mut().remove(UPGRADE);
        }
        exchange(request, self.open(Intent::default()).await?).await
    }
}
