//! Client of the local API.

mod access;
mod admin;
mod changes;
mod connection;
mod disk;
mod explain;
mod files;
mod homes;
pub(crate) mod in_place;
mod lasting;
mod maintenance;
mod mesh;
mod metrics;
mod output;
mod revision;
mod services;
mod versions;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hyper::Method;
use hyper_util::rt::TokioIo;
use serde_json::Value;

pub(crate) use self::changes::{CANCELLED_MAX, Cancellation, JobIds};
pub(crate) use self::disk::{FOUND_WITHIN, Presence};
pub use self::explain::{Explained, ExplainedNode};
pub(crate) use self::files::Delivery;
pub(crate) use self::homes::keep_one_of_each;
pub(crate) use self::lasting::HandOver;
pub(crate) use self::metrics::{Metrics, MetricsQuery};
pub use self::output::{OutputReader, Wanted};
pub(crate) use self::revision::Edited;
pub use self::revision::Revision;
use super::attach::Position;
use super::process::Process;
use super::{
    Addresses, ApiError, Changes, GpuView, JobView, NO_ANSWER, NodeView, STOPPING, Status, Submit,
    Why,
};
use crate::model::time::Duration;

/// An attached stream.
pub type Attached = TokioIo<hyper::upgrade::Upgraded>;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The daemon answered with an error.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The connection broke, or the response is not valid.
    #[error("the connection to the daemon failed")]
    ConnectionFailed(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// There is no daemon at the socket.
    #[error("cannot connect to the gpuvine daemon at {}", socket.display())]
    Unreachable {
        /// The socket.
        socket: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
}

impl ClientError {
    /// Whether the daemon may just be starting or stopping, so that a retry can succeed.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Api(error) => [STOPPING, NO_ANSWER].contains(&error.code.as_str()),
            Self::ConnectionFailed(_) => true,
            Self::Unreachable { source, .. } => {
                matches!(source.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
            }
        }
    }
}

/// How long to wait for the next daemon after one has stopped.
pub const RESTARTS_WITHIN: Duration = Duration::from_secs(60);

/// A job in the background is followed for as long as nodes keep its output by default, also if the
/// daemon is down for days.
pub(crate) const FOLLOWED_FOR: Duration = Duration::from_hours(7 * 24);
pub(crate) const FOLLOW_AGAIN: Duration = Duration::from_secs(2);

/// Time before a request is repeated.
const PAUSE: Duration = Duration::from_millis(100);

/// A client of one daemon. Each request opens its own connection.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
    patience: Duration,
    /// The node whose jobs are meant, if it is another one.
    home: Option<String>,
    /// Whether that node is asked as an admin, about the jobs of all users.
    as_admin: bool,
    /// Tells the user what the client is waiting for.
    tell: fn(&str),
    task_key: Option<changes::TaskKey>,
    /// Whether a tail has only the latest state of each progress bar.
    skip_redraws: bool,
    all_attempts: bool,
}

impl Client {
    /// A client of the daemon at this socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self {
            socket: socket.into(),
            patience: Duration::ZERO,
            home: None,
            as_admin: false,
            tell: |_| (),
            task_key: None,
            skip_redraws: false,
            all_attempts: false,
        }
    }

    /// Sets a function that tells the user what the client is waiting for.
    #[must_use]
    pub fn tell(self, tell: fn(&str)) -> Self {
        Self { tell, ..self }
    }

    /// A client of the same daemon. Its requests about jobs are passed on to the node with this id.
    #[must_use]
    pub fn of_home(&self, node: String) -> Self {
        Self { home: Some(node), as_admin: false, ..self.clone() }
    }

    /// The same client without a home: for jobs of this node, and to find others.
    #[must_use]
    pub fn anywhere(&self) -> Self {
        Self { home: None, ..self.clone() }
    }

    /// Whether another node is the home of this client's jobs.
    pub fn is_of_other_home(&self) -> bool {
        self.home.is_some()
    }

    /// Sets how long to retry if the daemon does not accept connections yet.
    #[must_use]
    pub fn retry_for(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// The daemon's socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// This node and its mesh.
    ///
    /// # Errors
    /// If the daemon cannot be reached or answers with an error.
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.get("/v1/status").await
    }

    /// The nodes of the mesh.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn nodes(&self) -> Result<Vec<NodeView>, ClientError> {
        self.get("/v1/nodes").await
    }

    /// The GPUs of the mesh.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn gpus(&self) -> Result<Vec<GpuView>, ClientError> {
        self.get("/v1/gpus?live=false").await
    }

    /// The GPUs of the mesh with their current utilization. Takes up to a second.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn live_gpus(&self) -> Result<Vec<GpuView>, ClientError> {
        self.get("/v1/gpus?live=true").await
    }

    /// The jobs that were submitted on this node; with `all` also the running jobs of other nodes.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn jobs(&self, all: bool) -> Result<Vec<JobView>, ClientError> {
        self.get(&self.jobs_path(&format!("?all={all}"))).await
    }

    /// The caller's own jobs on this node. A daemon before 0.4 lists those of all users.
    pub(crate) async fn own_jobs(&self) -> Result<Vec<JobView>, ClientError> {
        self.get(&self.jobs_path("?own=true")).await
    }

    /// Makes a request, and repeats it if the daemon stops before it answers.
    ///
    /// # Errors
    /// If the request fails for another reason, or no daemon answers within a minute.
    pub async fn until_answered<T>(
        &self,
        request: impl AsyncFn(&Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut result = request(self).await;
        let patient = self.clone().retry_for(RESTARTS_WITHIN);
        let mut waited = Duration::ZERO;
        while waited < RESTARTS_WITHIN
            && result.as_ref().is_err_and(|error| match error {
                ClientError::Api(error) => error.code == STOPPING,
                error => matches!(error, ClientError::ConnectionFailed(_)),
            })
        {
            tokio::time::sleep(PAUSE).await;
            waited += PAUSE;
            result = request(&patient).await;
        }
        result
    }

    /// One job, by the start of its id, its number or its name.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn job(&self, job: &str) -> Result<JobView, ClientError> {
        self.get(&self.jobs_path(&format!("/{}", escape(job)))).await
    }

    /// One job, when it has ended or after some seconds.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn wait(&self, job: &str) -> Result<JobView, ClientError> {
        self.get(&self.jobs_path(&format!("/{}?wait=true", escape(job)))).await
    }

    /// Submits a detached job. Returns when it is on the daemon's disk.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn submit(&self, submit: &Submit) -> Result<JobView, ClientError> {
        let body = serde_json::to_vec(submit).map_err(lost)?;
        let answer = self.exchange(Method::POST, &submit_path(submit), body.into()).await;
        self.name_other_version(answer).await
    }

    /// Makes a job of a process that already uses GPUs of this machine. If `name` is empty, it gets
    /// that of the program.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn adopt(&self, pid: u32, name: &str) -> Result<JobView, ClientError> {
        let path = format!("/v1/processes/{pid}/adopt?name={}", escape(name));
        self.exchange(Method::POST, &path, Bytes::new()).await
    }

    /// Why a job waits, or since when it is in its state.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn why(&self, job: &str) -> Result<Why, ClientError> {
        self.get(&self.jobs_path(&format!("/{}/why", escape(job)))).await
    }

    /// Multiaddresses at which other nodes can reach this one.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn addresses(&self) -> Result<Addresses, ClientError> {
        self.get("/v1/addresses").await
    }

    /// Waits until something has changed since `since` (0 at first). Returns the next `since`.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn changes(&self, since: u64) -> Result<u64, ClientError> {
        let changes: Changes = self.get(&format!("/v1/changes?since={since}")).await?;
        Ok(changes.seq)
    }

    /// Cancels a job.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn cancel(&self, job: &str, now: bool) -> Result<JobView, ClientError> {
        let path = self.jobs_path(&format!("/{}/cancel?now={now}", escape(job)));
        self.exchange(Method::POST, &path, Bytes::new()).await
    }

    /// Ends the tasks of another node's job on this node.
    ///
    /// # Errors
    /// See [`Client::status`]. Also if no such job runs here.
    pub async fn end_tasks(&self, job: &str, now: bool) -> Result<JobView, ClientError> {
        let path = format!("/v1/tasks/{}/end?now={now}", escape(job));
        self.exchange(Method::POST, &path, Bytes::new()).await
    }

    /// Holds a waiting job, so that it does not start.
    ///
    /// # Errors
    /// See [`Client::status`]. Also if the job does not wait.
    pub async fn hold(&self, job: &str) -> Result<JobView, ClientError> {
        let path = self.jobs_path(&format!("/{}/hold", escape(job)));
        self.exchange(Method::POST, &path, Bytes::new()).await
    }

    /// Lets a held job start.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn release(&self, job: &str) -> Result<JobView, ClientError> {
        let path = self.jobs_path(&format!("/{}/release", escape(job)));
        self.exchange(Method::POST, &path, Bytes::new()).await
    }

    /// The daemon's process.
    ///
    /// # Errors
    /// If the daemon cannot be reached.
    pub async fn process(&self) -> Result<Process, ClientError> {
        Ok(Process::of(self.connect().await?))
    }

    /// Makes the daemon leave the mesh and stop. Its process ends shortly after the response.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.leave_with_jobs_left().await.map(drop)
    }

    /// Also returns how many jobs of a retiring server no other server has taken.
    pub(crate) async fn leave_with_jobs_left(&self) -> Result<u64, ClientError> {
        let answer: Value = self.exchange(Method::POST, "/v1/leave", Bytes::new()).await?;
        Ok(answer["jobs_left"].as_u64().unwrap_or(0))
    }

    /// Connects to the node of a job, for the files in its folder. The messages of
    /// [`crate::model::folder`] follow.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn folder(&self, job: &str) -> Result<Attached, ClientError> {
        let path = self.jobs_path(&format!("/{}/folder", escape(job)));
        self.upgrade(Method::POST, &path, Bytes::new()).await
    }

    /// Submits a job and attaches to it.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn run(&self, submit: &Submit) -> Result<Attached, ClientError> {
        let body = serde_json::to_vec(submit).map_err(lost)?;
        let answer = self.upgrade(Method::POST, &submit_path(submit), body.into()).await;
        self.name_other_version(answer).await
    }

    /// Attaches to a job again. Output continues at `next`; with `tail` it begins with so many last
    /// lines instead. `input` is the offset at which standard input continues, `None` if it has
    /// ended.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn attach(
        &self,
        job: &str,
        next: Position,
        tail: Option<u64>,
        input: Option<u64>,
    ) -> Result<Attached, ClientError> {
        let mut path = self.attach_path(job, next, tail);
        if let Some(from) = input {
            path.push_str(&format!("&stdin={from}"));
        }
        self.upgrade(Method::POST, &path, Bytes::new()).await
    }

    /// The path of a request about jobs.
    fn jobs_path(&self, rest: &str) -> String {
        match &self.home {
            Some(node) if self.as_admin => format!("/v1/admin/{node}/jobs{rest}"),
            Some(node) => format!("/v1/nodes/{node}/jobs{rest}"),
            None => format!("/v1/jobs{rest}"),
        }
    }
}

fn lost(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ClientError {
    ClientError::ConnectionFailed(error.into())
}

fn submit_path(submit: &Submit) -> String {
    let directory = submit.directory.as_deref().map(escape).unwrap_or_default();
    format!("/v1/jobs?taken=true&directory={directory}")
}

/// Where output starts, for a request.
fn query(Position { attempt, next }: Position) -> String {
    format!("from_attempt={attempt}&stdout={}&stderr={}", next.stdout, next.stderr)
}

/// Percent-encodes everything except ASCII letters, digits and `-`.
fn escape(word: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    word.bytes()
        .map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}
