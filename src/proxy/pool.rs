//! HTTP connections to replicas, and a pool that keeps them open for the next request.
//!
//! Before each further request on a connection, the pool sends `OPTIONS *`. The gate answers that
//! itself, after all checks of a new connection. If the gate refuses or is silent, no byte of the
//! request has left, so the request can go to another replica.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{CONNECTION, EXPECT, HeaderName, HeaderValue, UPGRADE};
use hyper::{StatusCode, Version};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Upstream;
use super::keys::Scope;
use crate::api::{ApiError, Code};
use crate::model::service_call::{Intent, Purpose};
use crate::model::time::{Duration, Instant};
use crate::wire::stream::TaskStream;
use crate::{clock, spawn};

/// A gate adds this header to an answer if the connection can be kept. Gates of 0.2 never do.
pub(crate) const REUSABLE: HeaderName = HeaderName::from_static("gpuvine-reusable");

/// The age up to which a connection gets further requests. The daemon chooses a replica only for a
/// new connection, so this is also how soon a new or less busy replica gets its part of the load.
const REUSED_FOR: Duration = Duration::from_secs(1);

/// How long a gate may take to accept a further request before a new connection is opened.
const ACCEPTS_WITHIN: Duration = Duration::from_secs(1);

/// Most idle connections of a pool. They count against their user's limit in the daemon.
const IDLE_MAX: usize = 256;

/// A connection that is ready for one request.
pub(crate) struct Connection {
    sender: SendRequest<Body>,
    /// Set if the connection may return to a pool.
    origin: Option<(Pool, Label)>,
}

/// Says for which requests a connection can be used.
struct Label {
    service: String,
    intent: Intent,
    expires: Instant,
}

struct Idle(Label, SendRequest<Body>);

/// The idle connections of one local port. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Pool(Arc<Mutex<Vec<Idle>>>);

impl Pool {
    /// Returns a connection whose gate has just accepted one request. `service` tells the upstreams
    /// of this pool apart.
    pub(crate) async fn connect(
        &self,
        service: &str,
        upstream: &impl Upstream,
        intent: Intent,
    ) -> Result<Connection, ApiError> {
        let fits = |label: &Label| label.service == service && label.intent == intent;
        if let Some(Idle(label, mut sender)) = self.take(fits) {
            if let Ok(true) = timeout(ACCEPTS_WITHIN, accepts_next(&mut sender)).await {
                return Ok(Connection { sender, origin: Some((self.clone(), label)) });
            }
            // The other connections probably lead to the same replica.
            self.0.lock().retain(|Idle(label, _)| !fits(label));
        }
        let mut connection = Connection::new(upstream.open(intent).await?).await?;
        if intent.is_reusable {
            let expires = clock::now() + REUSED_FOR;
            let label = Label { service: service.into(), intent, expires };
            connection.origin = Some((self.clone(), label));
            spawn::task(self.clone().close_when_expired(expires));
        }
        Ok(connection)
    }

    fn take(&self, fits: impl Fn(&Label) -> bool) -> Option<Idle> {
        let (mut idle, now) = (self.0.lock(), clock::now());
        let latest = idle.iter().rposition(|Idle(label, _)| fits(label) && label.expires > now)?;
        Some(idle.remove(latest))
    }

    /// Takes a connection back when its answer has been read. A dropped answer closes it.
    async fn put_back(self, label: Label, mut sender: SendRequest<Body>) {
        let is_open = sender.ready().await.is_ok();
        let mut idle = self.0.lock();
        if is_open && label.expires > clock::now() && idle.len() < IDLE_MAX {
            idle.push(Idle(label, sender));
        }
    }

    async fn close_when_expired(self, expires: Instant) {
        sleep(REUSED_FOR).await;
        self.0.lock().retain(|Idle(label, _)| label.expires > expires);
    }
}

/// What the connection for a request is opened for.
pub(crate) fn intent_of(request: &Request) -> Intent {
    let upgrades = request.headers().contains_key(UPGRADE);
    Intent {
        purpose: if upgrades { Purpose::Session } else { Purpose::Request },
        is_guest: request.extensions().get::<Scope>().is_some(),
        is_reusable: !upgrades,
    }
}

async fn accepts_next(sender: &mut SendRequest<Body>) -> bool {
    let Ok(question) = Request::options("*").body(Body::empty()) else { return false };
    let answer = sender.send_request(question).await;
    answer.is_ok_and(|answer| answer.status() == StatusCode::NO_CONTENT)
        && sender.ready().await.is_ok()
}

impl Connection {
    /// Makes a connection that closes when its answer is read or dropped.
    pub(crate) async fn new(server: TaskStream) -> Result<Self, ApiError> {
        let handshake = Builder::new().preserve_header_case(true).handshake(TokioIo::new(server));
        let (sender, driver) = handshake.await.map_err(|error| no_answer(&error))?;
        spawn::task(driver.with_upgrades());
        Ok(Self { sender, origin: None })
    }

    pub(crate) async fn exchange(self, mut request: Request) -> Result<Response, ApiError> {
        let Self { mut sender, origin } = self;
        request.headers_mut().remove(EXPECT);
        if origin.is_some() {
            request.headers_mut().remove(CONNECTION);
        }
        let mut response = sender.send_request(request).await.map_err(|error| no_answer(&error))?;
        if let (Some(_), Some((pool, label))) = (response.headers_mut().remove(REUSABLE), origin) {
            spawn::task(pool.put_back(label, sender));
        }
        *response.version_mut() = Version::HTTP_11;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let headers = response.headers_mut();
            headers.remove(CONNECTION);
            headers.remove("keep-alive");
            // nginx would collect a streamed answer.
            headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        }
        Ok(response.map(Body::new))
    }
}

fn no_answer(error: &hyper::Error) -> ApiError {
    let cause =
        if error.is_canceled() { "it closed the connection".into() } else { error.to_string() };
    Code::NoAnswer.error(format!("the service has not answered: {cause}"))
}

#[cfg(test)]
mod tests;
