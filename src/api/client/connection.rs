//! How requests reach the daemon: HTTP/1.1 over its socket.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use hyper::http::request::Builder;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

use super::{Attached, Client, ClientError, lost};
use crate::api::{Code, ErrorBody, TASK_KEY_HEADER, attach};
use crate::clock::Wait;
use crate::model::time::Duration;
use crate::spawn;

/// Largest response in bytes; enough for a list of thousands of GPUs.
const ANSWER_MAX: usize = 64 * 1024 * 1024;

/// Time between two attempts to connect.
const TRY_AGAIN: Duration = Duration::from_millis(20);

impl Client {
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
        let body = read(self.send(request, body).await?).await?;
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

    pub(crate) async fn connect(&self) -> Result<UnixStream, ClientError> {
        let connect = async || {
            let stream = UnixStream::connect(&self.socket).await;
            stream
                .map_err(|source| ClientError::Unreachable { socket: self.socket.clone(), source })
        };
        let mut waited = Duration::ZERO;
        let mut wait = Wait::new("the socket of the daemon", TRY_AGAIN);
        loop {
            match connect().await {
                Err(error) if error.is_temporary() && waited < self.patience => {
                    wait.pause().await;
                    waited += TRY_AGAIN;
                }
                done => return done,
            }
        }
    }

    pub(super) async fn send(
        &self,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        let stream = TokioIo::new(self.connect().await?);
        let (mut connection, driver) = handshake(stream).await.map_err(lost)?;
        spawn::task(async move {
            // The request fails with the same error.
            let _ = driver.with_upgrades().await;
        });
        let keys = self.task_key.iter();
        let request = keys
            .fold(request, |request, key| request.header(TASK_KEY_HEADER, &key.0))
            .header(HOST, "gpuvine")
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .map_err(lost)?;

        tracing::debug!(method = %request.method(), path = request.uri().path(), "asking the daemon");
        let response = connection.send_request(request).await.map_err(lost)?;
        tracing::debug!(status = response.status().as_u16(), "the daemon has answered");

        if response.status().is_success() || response.status().is_informational() {
            return Ok(response);
        }
        if response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let message = "the command with its variables is too long: use a file instead";
            return Err(Code::CommandTooLong.error(message).into());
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
