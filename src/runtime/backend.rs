//! What the daemon needs from whatever runs its tasks.

pub(super) mod process_backend;
pub(super) mod recovery;
pub(super) mod supervisor_pool;
pub(super) mod task;

use std::io;

use tokio::net::{TcpStream, UnixStream};

use self::recovery::Recovered;
use self::task::{StartError, Task, TaskControl};
use super::protocol::Start;
use super::storage::copies::Project;
use crate::model::access::LoginName;
use crate::model::id::NodeId;
use crate::model::task::TaskId;

/// Runs tasks that continue when the daemon ends. A running task is stopped with its [`Task`].
pub(crate) trait Backend {
    /// Starts a task, with these files. Returns when its command is running. `about` is stored for
    /// a later daemon.
    fn start(
        &self,
        task: TaskId,
        about: Vec<u8>,
        start: Start,
        project: Option<Project>,
    ) -> impl Future<Output = Result<Task, StartError>> + Send;

    /// Lists the tasks of earlier starts of the daemon that are not in the archive. Does not wait
    /// for running tasks. Ends those that run here without a record.
    fn list(&self, node: NodeId) -> impl Future<Output = Vec<Recovered>> + Send;

    /// Finds a listed task again that may be running, or what is left of it. Waits as long as that
    /// takes. `None` if its command was never started: the home may place it again.
    fn reconnect(&self, task: TaskId) -> impl Future<Output = Option<Task>> + Send;

    /// Starts a process in a running task, with the task's user, environment and directory. It
    /// serves the returned stream as [`ToTask`](crate::model::access::ToTask) says, and ends with
    /// the task. [`io::ErrorKind::Unsupported`] means that an earlier version started the task.
    fn enter(
        &self,
        task: &TaskControl,
        login: Option<LoginName>,
    ) -> impl Future<Output = io::Result<UnixStream>> + Send;

    /// Whether a program listens on a TCP port on localhost, as a running task sees it. The error
    /// is [`io::ErrorKind::AddrInUse`] if that program belongs to another task.
    fn listens(&self, task: TaskId, port: u16) -> impl Future<Output = io::Result<bool>> + Send;

    /// Connects to a TCP port on localhost, as a running task sees it and as the task's user.
    fn connect(
        &self,
        task: TaskId,
        port: u16,
    ) -> impl Future<Output = io::Result<TcpStream>> + Send;
}
