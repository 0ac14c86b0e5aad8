//! How requests reach the daemon: HTTP/1.1 over its socket.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use hyper::http::request::Builder;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

use super::{Attached, Client, ClientError, lost};
use crate::api::{ApiError, ErrorBody, TASK_KEY_HEADER, attach};
use crate::model::time::Duration;

/// Largest response in bytes; enough for a list of thousands of GPUs.
const ANSWER_MAX: usize = 64 * 1024 * 1024;

/// Time between two attempts to connect.
const TRY_AGAIN: Duration = Duration::from_millis(20);

type Connection = SendRequest<Full<Bytes>>;

/// The connection of the last request whose answer was read to its end.
#[derive(Clone, Debug, Default)]
pub(super) struct Kept(Arc<Mutex<Option<Connection>>>);

impl Kept {
    fn replace(&self, connection: Option<Connection>) -> Option<Connection> {
        std::mem::replace(&mut *self.0.lock().ok()?, connection)
    }
}

impl Client {
    /// The same client, whose requests use the connection of the one before. That saves time, but
    /// the first request after a restart of the daemon may fail: see [`Client::until_answered`].
    #[must_use]
    pub(crate) fn keeping_connection(self) -> Self {
        Self { kept: Some(Kept::default()), ..self }
    }

    /// Opens the kept connection, which the daemon accepts while the caller prepares its request.
    pub(crate) async fn connect_ahead(&self) {
        // If this fails, the request tries again and says why.
        let connection = self.clone().retry_for(Duration::ZERO).kept_or_new().await;
        self.keep(connection.ok());
    }

    fn keep(&self, connection: Option<Connection>) {
        if let Some(kept) = &self.kept {
            kept.replace(connection);
        }
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.exchange(Method::GET, path, Bytes::new()).await
    }

    pub(super) async fn exchange<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, ClientError> {
        let request = Request::builder().method(method).uri(path);
        let mut connection = self.kept_or_new().await?;
        let body = read(self.send_on(&mut connection, request, body).await?).await?;
        self.keep(Some(connection));
        serde_json::from_slice(&body).map_err(lost)
    }

    pub(super) async fn upgrade(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Attached, ClientError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, attach::UPGRADE);
        let response = self.send(request, body).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(lost("the daemon did not switch to the attached stream"));
        }
        Ok(TokioIo::new(hyper::upgrade::on(response).await.map_err(lost)?))
    }

    pub(super) async fn connect(&self) -> Result<UnixStream, ClientError> {
        let connect = async || {
            let stream = UnixStream::connect(&self.socket).await;
            stream
                .map_err(|source| ClientError::Unreachable { socket: self.socket.clone(), source })
        };
        let mut waited = Duration::ZERO;
        loop {
            match connect().await {
                Err(error) if error.is_temporary() && waited < self.patience => {
                    tokio::time::sleep(TRY_AGAIN).await;
                    waited += TRY_AGAIN;
                }
                done => return done,
            }
        }
    }

    async fn kept_or_new(&self) -> Result<Connection, ClientError> {
        if let Some(mut connection) = self.kept.as_ref().and_then(|kept| kept.replace(None))
            && connection.ready().await.is_ok()
        {
            return Ok(connection);
        }
        let stream = TokioIo::new(self.connect().await?);
        let (connection, driver) = handshake(stream).await.map_err(lost)?;
        tokio::spawn(async move {
            // The request fails with the same error.
            let _ = driver.with_upgrades().await;
        });
        Ok(connection)
    }

    pub(super) async fn send(
        &self,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        self.send_on(&mut self.kept_or_new().await?, request, body).await
    }

    async fn send_on(
        &self,
        connection: &mut Connection,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        let keys = self.task_key.iter();
        let request = keys
            .fold(request, |request, key| request.header(TASK_KEY_HEADER, &key.0))
            .header(HOST, "gpuvine")
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .map_err(lost)?;
        let response = connection.send_request(request).await.map_err(lost)?;
        if response.status().is_success() || response.status().is_informational() {
            return Ok(response);
        }
        if response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let message = "the command with its variables is too long: use a file instead";
            return Err(ApiError::new("command_too_long", message).into());
        }
        let body = read(response).await?;
        let error: ErrorBody = serde_json::from_slice(&body).map_err(lost)?;
        Err(error.error.into())
    }
}

async fn read(response: Response<Incoming>) -> Result<Bytes, ClientError> {
    read_at_most(ANSWER_MAX, response).await
}

pub(super) async fn read_at_most(
    bytes: usize,
    response: Response<Incoming>,
) -> Result<Bytes, ClientError> {
    let body = http_body_util::Limited::new(response.into_body(), bytes);
    Ok(body.collect().await.map_err(ClientError::ConnectionFailed)?.to_bytes())
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::net::UnixListener;
    use tokio::task::JoinSet;

    use super::*;

    /// Answers each request with the number of its connection. Dropping it closes all of them.
    async fn count_connections(listener: UnixListener, first: u32) {
        let mut connections = JoinSet::new();
        for number in first.. {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            let router = axum::Router::new().route("/", get(async move || number.to_string()));
            let service = hyper_util::service::TowerToHyperService::new(router);
            let http = hyper::server::conn::http1::Builder::new();
            connections.spawn(http.serve_connection(stream, service));
        }
    }

    #[tokio::test]
    async fn a_kept_connection_serves_all_requests_until_the_daemon_is_restarted() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let daemon =
            |first| tokio::spawn(count_connections(UnixListener::bind(&socket).unwrap(), first));
        let ask = async |client: &Client| {
            client.until_answered(async |it| it.get::<u32>("/").await).await.unwrap()
        };
        let (before, plain) = (daemon(1), Client::new(&socket));
        let keeping = plain.clone().keeping_connection();
        keeping.connect_ahead().await;
        assert_eq!([ask(&plain).await, ask(&plain).await], [2, 3]);
        assert_eq!([ask(&keeping).await, ask(&keeping).await], [1, 1]);
        before.abort();
        assert!(before.await.is_err());
        std::fs::remove_file(&socket).unwrap();
        let _after = daemon(10);
        assert_eq!([ask(&keeping).await, ask(&keeping).await], [10, 10]);
    }
}
