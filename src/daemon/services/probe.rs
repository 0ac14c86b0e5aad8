//! Finds out when a replica is ready, and which models it has.
//!
//! An open port is not enough: llama-server and PostgreSQL open theirs while they still refuse
//! work.

use std::net::Ipv4Addr;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1::handshake;
use hyper::header::{CONNECTION, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Services;
use crate::clock;
use crate::daemon::executor::gate::{Gate, Serves};
use crate::daemon::executor::local_tasks::LocalTask;
use crate::model::service::Server;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::runtime::Backend as _;

/// The pause between two probes is a fiftieth of the start so far, within these bounds.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));

/// A server that is silent for so long after a request may speak another protocol.
const SPEAKS_WITHIN: Duration = Duration::from_secs(3);

/// The time and the bytes that the answer of an HTTP server may take.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
const ANSWER_MAX: usize = 1024 * 1024;

/// How often a server with `/v1/models` is asked again. Ollama gets its models after its start.
const MODELS_EVERY: Duration = Duration::from_secs(30);

/// The first message of a PostgreSQL client, and the code for "the database system is starting up".
const POSTGRES_HELLO: &[u8] = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";
const POSTGRES_STARTS: &[u8] = b"C57P03";

impl Services {
    /// Opens the gate of a task whenever its server answers. Runs until it is dropped.
    pub(super) async fn probe(&self, task: &LocalTask) {
        let Some(gate) = &task.gate else { return };
        let probe = Probe { services: self, task: task.task, gate };
        let began = clock::now();
        loop {
            let Some(mut server) = probe.server().await else {
                sleep((clock::now().since(began) / 50).clamp(PAUSES.0, PAUSES.1)).await;
                continue;
            };
            let models = if server.is_http { probe.models(SPEAKS_WITHIN).await } else { Ok(None) };
            let pause = if matches!(models, Ok(None)) { Duration::MAX } else { MODELS_EVERY };
            server.models = models.ok().flatten().unwrap_or_default();
            gate.status.send_modify(|status| status.server = Some(server));
            let mut status = gate.status.subscribe();
            while timeout(pause, status.wait_for(|status| status.server.is_none())).await.is_err() {
                let Ok(Some(models)) = probe.models(ANSWERS_WITHIN).await else { continue };
                gate.status.send_modify(|status| {
                    status.server.iter_mut().for_each(|server| server.models.clone_from(&models));
                });
            }
        }
    }
}

struct Probe<'a> {
    services: &'a Services,
    task: TaskId,
    gate: &'a Gate,
}

impl Probe<'_> {
    async fn connect(&self) -> Option<TcpStream> {
        self.gate.connect(self.task, &self.services.launcher().files).await.ok()
    }

    /// `None` if it is not ready.
    async fn server(&self) -> Option<Server> {
        let Serves { spec, port, .. } = &self.gate.serves;
        let is_http = match &spec.ready {
            Some(path) => {
                let (status, _) = self.get(path, ANSWERS_WITHIN).await.ok()?;
                (status.is_success() || status.is_redirection()).then_some(true)?
            }
            None => self.guess_is_http().await?,
        };
        // Fails if another task has taken the port.
        self.services.launcher().backend.listens(self.task, *port).await.ok()?;
        // Only a socket for all addresses gets connections to another one of loopback.
        let elsewhere = timeout(PAUSES.1, TcpStream::connect((Ipv4Addr::new(127, 0, 0, 2), *port)));
        Some(Server {
            is_http,
            is_exposed: matches!(elsewhere.await, Ok(Ok(_))),
            models: Vec::new(),
        })
    }

    /// Whether a server without `--ready` speaks HTTP. `None` if it is not ready.
    async fn guess_is_http(&self) -> Option<bool> {
        let mut health = self.get("/health", SPEAKS_WITHIN).await;
        if matches!(health, Err(NoHttp::Other | NoHttp::Silent)) {
            self.has_started().await.filter(|has_started| *has_started)?;
        }
        if matches!(health, Err(NoHttp::Silent)) {
            // It may have begun to accept connections in between.
            health = self.get("/health", SPEAKS_WITHIN).await;
        }
        match health {
            Ok((StatusCode::SERVICE_UNAVAILABLE, _)) | Err(NoHttp::Closed) => None,
            health => Some(health.is_ok()),
        }
    }

    /// A server that works answers anything, or closes a connection that has ended. gunicorn does
    /// neither before its workers have loaded. PostgreSQL says if it is still recovering.
    async fn has_started(&self) -> Option<bool> {
        let mut stream = self.connect().await?;
        // It may have closed the connection already.
        let _ = stream.write_all(POSTGRES_HELLO).await;
        let _ = stream.shutdown().await;
        let mut answer = [0; 128];
        let _ = timeout(SPEAKS_WITHIN, stream.read(&mut answer)).await.ok()?;
        // A server that has crashed closes its connections, too.
        self.connect().await?;
        Some(!answer.windows(POSTGRES_STARTS.len()).any(|part| part == POSTGRES_STARTS))
    }

    /// `Ok(None)` if it has no such list.
    async fn models(&self, within: Duration) -> Result<Option<Vec<String>>, NoHttp> {
        let (status, body) = self.get("/v1/models", within).await?;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let name = |model: &Value| Some(model.get("id")?.as_str()?.to_owned());
        let names = |data: &Value| data.as_array().into_iter().flatten().filter_map(name).collect();
        if status.is_server_error() {
            Err(NoHttp::Other)
        } else {
            Ok(answer.get("data").map(names))
        }
    }

    /// The body is empty if it is too long, or comes too late.
    async fn get(&self, path: &str, within: Duration) -> Result<(StatusCode, Bytes), NoHttp> {
        let stream = TokioIo::new(self.connect().await.ok_or(NoHttp::Closed)?);
        let (mut sender, connection) = handshake(stream).await.or(Err(NoHttp::Other))?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request =
            Request::get(path).header(HOST, format!("localhost:{}", self.gate.serves.port));
        let request = request.header(CONNECTION, "close").body(Empty::<Bytes>::new());
        let answer = timeout(within, sender.send_request(request.or(Err(NoHttp::Other))?)).await;
        let (head, body) = answer.or(Err(NoHttp::Silent))?.or(Err(NoHttp::Other))?.into_parts();
        let body = timeout(SPEAKS_WITHIN, Limited::new(body, ANSWER_MAX).collect()).await;
        Ok((head.status, body.ok().and_then(Result::ok).unwrap_or_default().to_bytes()))
    }
}

enum NoHttp {
    /// Nothing listens on the port.
    Closed,
    Other,
    Silent,
}
