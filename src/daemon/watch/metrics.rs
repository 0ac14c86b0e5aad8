//! Serves `/metrics` for Prometheus, to anybody who reaches the address that the operator has set.
//!
//! One task collects the values for all clients that wait, so the work of the event loop does not
//! grow with their number. Nothing is collected while nobody asks.

mod families;
mod gpus;
mod node;

use std::collections::VecDeque;
use std::convert::Infallible;

use axum::http::header::{ALLOW, CONTENT_TYPE};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::families::Families;
use crate::clock::Wait;
use crate::config::Metrics;
use crate::daemon::host::gpus::Gpus;
use crate::daemon::inbox::{Inbox, Request};
use crate::model::time::Duration;
use crate::spawn;

/// Most open connections. A new one closes the oldest, so that idle ones cannot keep a scrape out.
const CONNECTIONS_MAX: usize = 64;

/// How long a client may take to send its request and read the answer.
const SERVED_WITHIN: Duration = Duration::from_secs(10);

/// Most bytes of a request.
const REQUEST_MAX: usize = 16 * 1024;

/// The least time between two collections, and the wait after `accept` has failed.
const PAUSE: Duration = Duration::from_millis(200);

/// Time between two attempts to get the address.
const BIND_AGAIN: Duration = Duration::from_secs(5);

/// Asks the collecting task for the metrics as text.
type Scrapes = mpsc::Sender<oneshot::Sender<Bytes>>;

/// Starts to serve, if the operator wants that. Returns the URL, and a warning if the address is in
/// use or not up yet. The node must offer its GPUs all the same, so it only keeps trying.
pub(crate) async fn start(
    at: Metrics,
    inbox: &Inbox,
    gpus: &Gpus,
) -> (Option<String>, Option<String>) {
    let Metrics::At(wanted) = at else { return (None, None) };
    let mut bound = TcpListener::bind(wanted).await;
    let address = bound.as_ref().ok().and_then(|it| it.local_addr().ok()).unwrap_or(wanted);
    let warning = bound.as_ref().err().map(|error| {
        format!(
            "at its start, this node could not serve metrics on {wanted}: {error}; it keeps trying, \
             or choose another address with --metrics"
        )
    });
    warning.iter().for_each(|warning| tracing::warn!("{warning}"));
    let (scrapes, waiting) = mpsc::channel(CONNECTIONS_MAX);
    spawn::task(collect(waiting, inbox.clone(), gpus.clone()));
    spawn::task(async move {
        let mut wait = Wait::new("the port of the metrics", BIND_AGAIN);
        loop {
            if let Ok(listener) = bound {
                return accept(listener, scrapes).await;
            }
            wait.pause().await;
            bound = TcpListener::bind(wanted).await;
        }
    });
    (Some(format!("http://{address}/metrics")), warning)
}

async fn collect(mut waiting: mpsc::Receiver<oneshot::Sender<Bytes>>, inbox: Inbox, gpus: Gpus) {
    let mut clients = Vec::new();
    while waiting.recv_many(&mut clients, CONNECTIONS_MAX).await > 0 {
        let figures = gpus.recent().await;
        let Some(node) = inbox.ask(Request::Metrics).await else { return };
        let mut families = Families::new(&node.name);
        node.add_to(&mut families, figures.as_deref());
        // Otherwise the clients get an error.
        let text = families.encode().ok().map(Bytes::from);
        for client in clients.drain(..) {
            if let Some(text) = &text {
                // The client may be gone.
                let _ = client.send(text.clone());
            }
        }
        sleep(PAUSE).await;
    }
}

async fn accept(listener: TcpListener, scrapes: Scrapes) {
    let mut connections: VecDeque<AbortOnDropHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // For example, the daemon has too many open files.
            sleep(PAUSE).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            connections.pop_front();
        }
        connections.push_back(AbortOnDropHandle::new(spawn::task(serve(stream, scrapes.clone()))));
    }
}

/// Answers one request.
async fn serve(stream: TcpStream, scrapes: Scrapes) {
    let service = service_fn(move |request| {
        let scrapes = scrapes.clone();
        async move { Ok::<_, Infallible>(answer(request, &scrapes).await) }
    });
    let mut http = http1::Builder::new();
    http.keep_alive(false).max_buf_size(REQUEST_MAX);
    // A failure concerns only the client.
    let _ = timeout(SERVED_WITHIN, http.serve_connection(TokioIo::new(stream), service)).await;
}

async fn answer(request: hyper::Request<Incoming>, scrapes: &Scrapes) -> Response {
    if request.uri().path() != "/metrics" {
        return (StatusCode::NOT_FOUND, "the metrics are at /metrics\n").into_response();
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "GET, HEAD")]).into_response();
    }
    let (reply, text) = oneshot::channel();
    // If the daemon is stopping, `reply` is dropped.
    let _ = scrapes.send(reply).await;
    match text.await {
        Ok(text) => ([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], text).into_response(),
        Err(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}
