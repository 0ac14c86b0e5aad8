//! A local port that leads to a service: for `gpuvine connect`, and for jobs with `--service`.
//!
//! HTTP is passed on request by request, so that a client can keep its connection while replicas
//! come and go. Any other protocol is passed on as it is. Neither is buffered.

mod guard;
mod hosts;
pub(crate) mod keys;
pub(crate) mod local_peer;
pub(crate) mod models;
pub(crate) mod named;
pub(crate) mod owners;
pub(crate) mod pool;
pub(crate) mod shield;
pub(crate) mod site;
mod strangers;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use futures::future::{BoxFuture, select_all};
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, RETRY_AFTER, SERVER};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::guard::UsedKey;
pub(crate) use self::guard::{Audience, Guard};
use self::strangers::Strangers;
use crate::api::client::ClientError;
use crate::api::json::Json;
use crate::api::{ApiError, Code};
use crate::clock::Wait;
use crate::model::service_call::{Intent, Purpose};
use crate::model::time::Duration;
use crate::warnings;
use crate::wire::stream::{Duplex, TaskStream, join};

/// Time between two attempts after a failure of this machine, such as a lack of open files.
const TRY_AGAIN: Duration = Duration::from_millis(100);

/// Most connections to one port. Further ones are closed.
const CONNECTIONS_MAX: usize = 4_096;

/// A client that is silent for so long may be waiting for the server, as those of MySQL do.
const SPEAKS_WITHIN: Duration = Duration::from_millis(100);

/// How long a client that is not known yet may take for the head of a request.
const HEAD_WITHIN: Duration = Duration::from_secs(30);

/// How long a refused client may go on sending.
const LINGER: Duration = Duration::from_secs(5);

/// The `Server` header of an answer that gpuvine has given in the place of a service.
const OWN_NAME: &str = "gpuvine";

/// What a port leads to.
pub(crate) trait Upstream: Send + Sync + 'static {
    /// Opens a connection that carries any bytes.
    fn open(&self, _: Intent) -> impl Future<Output = Result<TaskStream, ApiError>> + Send {
        let message =
            "this address speaks only HTTP; `gpuvine connect NAME` passes on any protocol";
        std::future::ready(Err(Code::BadRequest.error(message)))
    }

    /// Answers a request that was admitted. If it had a key, its extensions have the key's scope.
    fn answer(&self, request: Request) -> impl Future<Output = Result<Response, ApiError>> + Send;

    /// A name below `localhost` under which the port answers, too.
    fn own_host(&self) -> Option<&str> {
        None
    }
}

/// The value of a header. It is empty if it is not text.
fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

fn of_daemon(error: ClientError) -> ApiError {
    match error {
        ClientError::Api(error) => error,
        error => Code::ServiceUnavailable.error(error.to_string()),
    }
}

pub(crate) async fn accept(listeners: &[TcpListener]) -> TcpStream {
    let mut wait = Wait::new("a listener to accept connections again", TRY_AGAIN);
    loop {
        let accepts = listeners.iter().map(|listener| Box::pin(listener.accept()));
        match select_all(accepts).await.0 {
            Ok((stream, _)) => return stream,
            // For example too many open files.
            Err(_) => wait.pause().await,
        }
    }
}

/// Passes on connections until it is dropped, which ends them.
pub(crate) async fn serve(listeners: Vec<TcpListener>, guard: Guard, upstream: Arc<impl Upstream>) {
    let (mut connections, mut strangers) = (JoinSet::new(), Strangers::default());
    let guard = Arc::new(guard);
    loop {
        let stream = accept(&listeners).await;
        while connections.try_join_next().is_some() {}
        let (Ok(peer), Ok(())) = (stream.peer_addr(), stream.set_nodelay(true)) else { continue };
        let is_full = connections.len() >= CONNECTIONS_MAX;
        let has_closed_one = strangers.make_room(peer.ip(), is_full);
        if is_full && !has_closed_one {
            continue;
        }
        let key = UsedKey::default();
        let served = pass_on(stream, Arc::clone(&guard), Arc::clone(&key), Arc::clone(&upstream));
        let connection = connections.spawn(served);
        if matches!(guard.audience, Audience::Keys(_)) {
            strangers.add(peer.ip(), key, connection);
        }
    }
}

/// Answers the HTTP requests of a client that needs no check.
pub(crate) async fn serve_admitted(stream: impl Duplex, upstream: &impl Upstream) {
    serve_http(stream, &Guard::of(Audience::Everybody), &UsedKey::default(), upstream).await;
}

async fn pass_on(stream: TcpStream, guard: Arc<Guard>, key: UsedKey, upstream: Arc<impl Upstream>) {
    let Audience::Account(account) = guard.audience else {
        return serve_http(stream, &guard, &key, &*upstream).await;
    };
    if !local_peer::is_of(account, &stream).await {
        let closed = Guard::of(Audience::Nobody);
        return drop(timeout(LINGER, serve_http(stream, &closed, &key, &*upstream)).await);
    }
    let greeting = async {
        sleep(SPEAKS_WITHIN).await;
        match upstream.open(Purpose::Greeting.into()).await.map(BufReader::new) {
            Ok(mut server) => server.fill_buf().await.is_ok().then_some(server),
            // The service speaks HTTP, so the client has to begin.
            Err(error) if error.is(Code::BadRequest) => std::future::pending().await,
            Err(error) => {
                sleep(LINGER).await;
                warn(&error);
                None
            }
        }
    };
    let mut start = [0; guard::START];
    // Neither branch takes anything from the client.
    let len = tokio::select! {
        biased;
        len = stream.peek(&mut start) => len.unwrap_or(0),
        server = greeting => {
            let Some(server) = server else { return };
            return guard::join_unless_http(stream, server).await;
        }
    };
    if guard::is_http(&start[..len]) {
        serve_http(stream, &guard, &key, &*upstream).await;
    } else if len > 0 {
        match upstream.open(Purpose::Session.into()).await {
            Ok(server) => join(stream, server).await,
            Err(error) => warn(&error),
        }
    }
}

/// Only HTTP has a place for the reason of a refusal.
fn warn(error: &ApiError) {
    warnings::warn(&error.message);
}

async fn serve_http(
    mut stream: impl Duplex,
    guard: &Guard,
    used_key: &UsedKey,
    upstream: &impl Upstream,
) {
    let forward = |request| upstream.answer(request).boxed();
    serve_connection(&mut stream, guard, used_key, upstream.own_host(), &forward).await;
}

/// This function is not generic, so hyper's server is compiled once for all ports.
async fn serve_connection<'a>(
    mut stream: &mut dyn Duplex,
    guard: &Guard,
    used_key: &UsedKey,
    own_host: Option<&str>,
    forward: &(dyn Fn(Request) -> BoxFuture<'a, Result<Response, ApiError>> + Sync),
) {
    let upgrade = Mutex::new(None);
    let answer = async |mut request: Request| {
        if let Some(response) = guard.preflight(&request) {
            return Ok(response);
        }
        match guard.admit(&mut request, own_host) {
            Ok(key) => *used_key.lock() = key,
            Err(error) => return Ok(guard::ask_for_key(refusal(&error))),
        }
        let mut response = forward(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            *upgrade.lock() = Some(hyper::upgrade::on(&mut response));
        }
        Ok(response)
    };
    let service = service_fn(|request: Request<Incoming>| {
        let request = request.map(Body::new);
        let origin = guard.allowed_origin(&request);
        let answered = answer(request);
        Box::pin(async {
            let response = answered.await.unwrap_or_else(|error| refusal(&error));
            Ok::<_, Infallible>(guard::readable_for(origin, response))
        })
    });
    let served = async {
        let mut http = hyper::server::conn::http1::Builder::new();
        http.preserve_header_case(true).timer(TokioTimer::new());
        let needs_key = matches!(guard.audience, Audience::Keys(_));
        http.header_read_timeout(needs_key.then_some(HEAD_WITHIN));
        // The client sees a broken answer as a broken connection.
        let connection = http.serve_connection(TokioIo::new(&mut stream), service);
        let read_ahead = connection.without_shutdown().await.ok()?.read_buf;
        let Some(upgrade) = upgrade.lock().take() else {
            // A client that is still sending would get a reset in the place of a refusal.
            stream.shutdown().await.ok()?;
            return timeout(LINGER, copy(&mut stream, &mut sink())).await.ok().map(drop);
        };
        let mut server = TokioIo::new(upgrade.await.ok()?);
        server.write_all(&read_ahead).await.ok()?;
        join(&mut stream, server).await;
        Some(())
    };
    tokio::select! {
        _ = served => {}
        () = guard.revoked(used_key) => {}
    }
}

/// An error in the form that OpenAI's clients show.
fn refusal(error: &ApiError) -> Response {
    let status = match error.known_code() {
        Some(Code::TooLarge) => StatusCode::PAYLOAD_TOO_LARGE,
        Some(Code::WrongHost | Code::WrongOrigin) => StatusCode::FORBIDDEN,
        Some(Code::WrongKey) => StatusCode::UNAUTHORIZED,
        _ => error.status(),
    };
    let body =
        json!({ "error": { "message": error.message, "type": "gpuvine", "code": error.code } });
    let later = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&status);
    let headers = [(CONNECTION, "close"), (SERVER, OWN_NAME)];
    (status, headers, later.then_some([(RETRY_AFTER, "5")]), Json(body)).into_response()
}
