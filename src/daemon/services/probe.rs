//! Finds out when a replica is ready, and which models it has.
//!
//! An open port is not enough: llama-server and PostgreSQL open theirs while they still refuse
//! work.

use std::net::Ipv4Addr;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1::handshake;
use hyper::header::{CONNECTION, HOST};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode, Version};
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
use crate::runtime::{Backend as _, ports_of};
use crate::spawn;

/// The pause between two probes is a fiftieth of the start so far, within these bounds.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));

/// A server that is silent for so long after a request may speak another protocol.
const SPEAKS_WITHIN: Duration = Duration::from_secs(3);

/// The time and the bytes that the answer of an HTTP server may take.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
const ANSWER_MAX: usize = 1024 * 1024;

/// How often `--ready` and `/v1/models` are asked again. Ollama gets its models after its start.
const WATCH_EVERY: Duration = Duration::from_secs(10);

/// How often the ports of a replica that does not answer are looked up.
const PORTS_EVERY: Duration = Duration::from_secs(3);

/// The first message of a PostgreSQL client, and the code for "the database system is starting up".
const POSTGRES_HELLO: &[u8] = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";
const POSTGRES_STARTS: &[u8] = b"C57P03";

impl Services {
    /// Opens the gate of a task whenever its server answers. Runs until it is dropped.
    pub(super) async fn probe(&self, task: &LocalTask) {
        let Some(gate) = &task.gate else { return };
        let probe = Probe { services: self, task: task.task, gate };
        let began = clock::now();
        let mut ports_read = began;
        loop {
            let Some(mut server) = probe.server().await else {
                if clock::now().since(ports_read) >= PORTS_EVERY {
                    probe.note_other_port().await;
                    ports_read = clock::now();
                }
                sleep((clock::now().since(began) / 50).clamp(PAUSES.0, PAUSES.1)).await;
                continue;
            };
            let mut has_models = false;
            if server.is_http {
                let list = probe.models(SPEAKS_WITHIN).await;
                has_models = matches!(list, Ok(ModelList::Listed(_)) | Err(_));
                // Until a slow or failing server has answered, others get only the paths for
                // inference.
                server.serves_models = list.is_err();
                list.into_iter().for_each(|list| probe.note_models(&list, &mut server));
                server.takes_any_host = probe.takes_any_host().await;
            }
            probe.note_named_models(&mut server);
            gate.status
                .send_modify(|status| (status.server, status.other_port) = (Some(server), None));
            probe.watch(has_models).await;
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
            Some(path) => self.succeeds(path).await.then_some(true)?,
            None => self.guess_is_http().await?,
        };
        // Fails if another task has taken the port.
        self.services.launcher().backend.listens(self.task, *port).await.ok()?;
        // Only a socket for all addresses gets connections to another one of loopback.
        let elsewhere = timeout(PAUSES.1, TcpStream::connect((Ipv4Addr::new(127, 0, 0, 2), *port)));
        Some(Server {
            is_http,
            is_exposed: matches!(elsewhere.await, Ok(Ok(_))),
            ..Server::default()
        })
    }

    /// Tells the user if the server seems to ignore the port that it was given.
    async fn note_other_port(&self) {
        let task = self.task.to_string();
        let ports = spawn::blocking(move || ports_of(&task)).await.unwrap_or_default();
        let other = ports.first().copied().filter(|_| !ports.contains(&self.gate.serves.port));
        self.gate
            .status
            .send_if_modified(|it| std::mem::replace(&mut it.other_port, other) != other);
    }

    fn note_models(&self, list: &ModelList, server: &mut Server) {
        if let ModelList::Listed(models) = list {
            server.models.clone_from(models);
        }
        server.serves_models =
            matches!(list, ModelList::Listed(_) | ModelList::NeedsKey) || !server.models.is_empty();
        server.needs_key = matches!(list, ModelList::NeedsKey | ModelList::NeedsLogin);
        self.note_named_models(server);
    }

    fn note_named_models(&self, server: &mut Server) {
        let named = &self.gate.serves.spec.models;
        if !named.is_empty() {
            server.models.clone_from(named);
            server.serves_models = true;
        }
    }

    /// vLLM wants its key only below `/v1`, so anybody could use the paths that control it. An
    /// application with a login also guards a path that it does not have.
    async fn guards_only_its_api(&self) -> bool {
        let answer = self.get("/gpuvine-probe", SPEAKS_WITHIN).await;
        !matches!(answer, Ok((StatusCode::UNAUTHORIZED, _)))
    }

    /// Ollama and MLflow refuse other names than those of loopback. Jupyter and servers for MCP do
    /// that only for paths that they have, such as these.
    async fn takes_any_host(&self) -> bool {
        for path in ["/api", "/mcp"] {
            let other = Request::get(path).header(HOST, "gpuvine.invalid");
            let answers =
                tokio::join!(self.get(path, SPEAKS_WITHIN), self.send(other, SPEAKS_WITHIN));
            if !matches!(answers, (Ok((local, _)), Ok((other, _))) if local == other) {
                return false;
            }
        }
        true
    }

    async fn succeeds(&self, path: &str) -> bool {
        let answer = self.get(path, ANSWERS_WITHIN).await;
        answer.is_ok_and(|(status, _)| status.is_success() || status.is_redirection())
    }

    /// Keeps the models of a ready server up to date. Returns when it is not ready any more.
    async fn watch(&self, has_models: bool) {
        let Gate { serves: Serves { spec, .. }, status, .. } = self.gate;
        let pause = WATCH_EVERY.min(Duration::from_secs(spec.idle_secs) / 2);
        let mut changes = status.subscribe();
        while timeout(pause, changes.wait_for(|status| status.server.is_none())).await.is_err() {
            if let Some(path) = &spec.ready
                && !self.succeeds(path).await
            {
                status.send_modify(|status| status.server = None);
            } else if has_models && let Ok(list) = self.models(ANSWERS_WITHIN).await {
                status.send_modify(|status| {
                    status.server.iter_mut().for_each(|server| self.note_models(&list, server));
                });
            }
        }
    }

    /// Whether a server without `--ready` speaks HTTP. `None` if it is not ready.
    async fn guess_is_http(&self) -> Option<bool> {
        // Redis logs a line with `Host:` as an attack.
        let first =
            self.send(Request::get("/health").version(Version::HTTP_10), SPEAKS_WITHIN).await;
        if matches!(first, Err(NoHttp::Closed)) {
            return None;
        }
        if first.is_err() {
            self.has_started().await.filter(|has_started| *has_started)?;
        }
        if matches!(first, Err(NoHttp::Other)) {
            return Some(false);
        }
        // It may need `Host`, or may have begun to accept connections in between. SGLang generates
        // a token for `/health`, which can take 20 s.
        let is_http = first.is_ok() || self.get("/v1/models", SPEAKS_WITHIN).await.is_ok();
        match self.get("/health", if is_http { ANSWERS_WITHIN } else { SPEAKS_WITHIN }).await {
            Ok((StatusCode::SERVICE_UNAVAILABLE, _)) | Err(NoHttp::Closed) => None,
            health => Some(health.is_ok() || is_http),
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

    async fn models(&self, within: Duration) -> Result<ModelList, NoHttp> {
        let (status, body) = self.get("/v1/models", within).await?;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let name = |model: &Value| Some(model.get("id")?.as_str()?.to_owned());
        let models = answer["data"].as_array();
        // Without models, Ollama has `null` there.
        let is_list = models.is_some() || answer["object"] == "list";
        Ok(match status {
            StatusCode::UNAUTHORIZED if self.guards_only_its_api().await => ModelList::NeedsKey,
            StatusCode::UNAUTHORIZED => ModelList::NeedsLogin,
            // The server is still loading.
            StatusCode::SERVICE_UNAVAILABLE => return Err(NoHttp::Silent),
            _ if status.is_server_error() => return Err(NoHttp::Other),
            _ if status.is_success() && is_list => {
                ModelList::Listed(models.into_iter().flatten().filter_map(name).collect())
            }
            _ => ModelList::Missing,
        })
    }

    async fn get(&self, path: &str, within: Duration) -> Result<(StatusCode, Bytes), NoHttp> {
        let host = format!("localhost:{}", self.gate.serves.port);
        self.send(Request::get(path).header(HOST, host), within).await
    }

    /// The body is empty if it is too long, or comes too late.
    async fn send(
        &self,
        request: Builder,
        within: Duration,
    ) -> Result<(StatusCode, Bytes), NoHttp> {
        let stream = TokioIo::new(self.connect().await.ok_or(NoHttp::Closed)?);
        let (mut sender, connection) = handshake(stream).await.or(Err(NoHttp::Other))?;
        let _connection = AbortOnDropHandle::new(spawn::task(connection));

        let request = request.header(CONNECTION, "close").body(Empty::<Bytes>::new());
        let answer = timeout(within, sender.send_request(request.or(Err(NoHttp::Other))?)).await;
        let (head, body) = answer.or(Err(NoHttp::Silent))?.or(Err(NoHttp::Other))?.into_parts();
        let body = timeout(SPEAKS_WITHIN, Limited::new(body, ANSWER_MAX).collect()).await;
        Ok((head.status, body.ok().and_then(Result::ok).unwrap_or_default().to_bytes()))
    }
}

/// A server's answer to `/v1/models`.
enum ModelList {
    Listed(Vec<String>),
    Missing,
    NeedsKey,
    /// The server guards all its paths itself, and may have no models.
    NeedsLogin,
}

enum NoHttp {
    /// Nothing listens on the port.
    Closed,
    Other,
    Silent,
}
