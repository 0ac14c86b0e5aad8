//! A local port that leads to a service: for `gpuvine connect`, and for jobs with `--service`.
//!
//! HTTP is passed on request by request, so that a client can keep its connection while replicas
//! come and go. Any other protocol is passed on as it is. Neither is buffered.

mod guard;
pub(crate) mod keys;
pub(crate) mod local_peer;
pub(crate) mod models;
pub(crate) mod site;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures::future::select_all;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, EXPECT, HeaderValue, RETRY_AFTER, UPGRADE};
use hyper::service::service_fn;
use hyper::{StatusCode, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) use self::guard::Audience;
use crate::api::client::{Client, ClientError};
use crate::api::services::ServiceView;
use crate::api::{ApiError, Code};
use crate::model::service_call::Purpose;
use crate::model::time::Duration;
use crate::spawn;
use crate::warnings;
use crate::wire::stream::{TaskStream, join};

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

/// What a port leads to.
pub(crate) trait Upstream: Send + Sync + 'static {
    fn open(&self, purpose: Purpose) -> impl Future<Output = Result<TaskStream, ApiError>> + Send;

    /// Answers a request that was admitted.
    fn answer(&self, request: Request) -> impl Future<Output = Result<Response, ApiError>> + Send {
        async move {
            let upgrades = request.headers().contains_key(UPGRADE);
            let stream =
                self.open(if upgrades { Purpose::Session } else { Purpose::Request }).await?;
            exchange(request, stream).await.map_err(|error| {
                Code::NoAnswer.error(format!("the service has not answered: {error}"))
            })
        }
    }
}

/// One service, through the daemon of this machine.
pub(crate) struct Named(pub(crate) Client, pub(crate) ServiceView);

impl Upstream for Named {
    async fn open(&self, purpose: Purpose) -> Result<TaskStream, ApiError> {
        let Self(client, service) = self;
        let mut opened = client.call(service, purpose).await;
        if matches!(opened, Err(ClientError::ConnectionFailed(_))) {
            // The daemon was restarted while the connection waited.
            sleep(TRY_AGAIN).await;
            opened = client.call(service, purpose).await;
        }
        Ok(Box::new(opened.map_err(of_daemon)?))
    }
}

fn of_daemon(error: ClientError) -> ApiError {
    match error {
        ClientError::Api(error) => error,
        error => Code::ServiceUnavailable.error(error.to_string()),
    }
}

pub(crate) async fn accept(listeners: &[TcpListener]) -> TcpStream {
    loop {
        let accepts = listeners.iter().map(|listener| Box::pin(listener.accept()));
        match select_all(accepts).await.0 {
            Ok((stream, _)) => return stream,
            // For example too many open files.
            Err(_) => sleep(TRY_AGAIN).await,
        }
    }
}

/// Passes on connections until it is dropped, which ends them.
pub(crate) async fn serve(
    listeners: Vec<TcpListener>,
    audience: Audience,
    upstream: Arc<impl Upstream>,
) {
    let mut connections = JoinSet::new();
    loop {
        let stream = accept(&listeners).await;
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX && stream.set_nodelay(true).is_ok() {
            connections.spawn(pass_on(stream, audience.clone(), Arc::clone(&upstream)));
        }
    }
}

async fn pass_on(stream: TcpStream, audience: Audience, upstream: Arc<impl Upstream>) {
    let Audience::Account(uid) = audience else {
        return serve_http(stream, &audience, &*upstream).await;
    };
    if !local_peer::is_of(uid, &stream).await {
        return drop(timeout(LINGER, serve_http(stream, &Audience::Nobody, &*upstream)).await);
    }
    let greeting = async {
        sleep(SPEAKS_WITHIN).await;
        match upstream.open(Purpose::Greeting).await.map(BufReader::new) {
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
        serve_http(stream, &audience, &*upstream).await;
    } else if len > 0 {
        match upstream.open(Purpose::Session).await {
            Ok(server) => join(stream, server).await,
            Err(error) => warn(&error),
        }
    }
}

/// Only HTTP has a place for the reason of a refusal.
fn warn(error: &ApiError) {
    warnings::warn(&error.message);
}

async fn serve_http(mut stream: TcpStream, audience: &Audience, upstream: &impl Upstream) {
    let used_key = Mutex::new(None);
    let upgrade = Mutex::new(None);
    let answer = async |mut request: Request| {
        *used_key.lock() = audience.admit(&mut request)?;
        let mut response = upstream.answer(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            *upgrade.lock() = Some(hyper::upgrade::on(&mut response));
        }
        Ok(response)
    };
    let service = service_fn(|request: Request<Incoming>| {
        let answered = answer(request.map(Body::new));
        Box::pin(async {
            Ok::<_, Infallible>(answered.await.unwrap_or_else(|error| refusal(&error)))
        })
    });
    let served = async {
        let mut http = hyper::server::conn::http1::Builder::new();
        http.preserve_header_case(true).timer(TokioTimer::new());
        http.header_read_timeout(matches!(audience, Audience::Keys(_)).then_some(HEAD_WITHIN));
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
        () = audience.revoked(&used_key) => {}
    }
}

/// Sends a request on a connection of its own, which closes when the answer is read or dropped.
async fn exchange(mut request: Request, server: TaskStream) -> hyper::Result<Response> {
    let mut http = hyper::client::conn::http1::Builder::new();
    let (mut sender, connection) =
        http.preserve_header_case(true).handshake(TokioIo::new(server)).await?;
    spawn::task(connection.with_upgrades());
    request.headers_mut().remove(EXPECT);
    let mut response = sender.send_request(request).await?;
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
    (status, [(CONNECTION, "close")], later.then_some([(RETRY_AFTER, "5")]), Json(body))
        .into_response()
}
