//! Runs tasks as processes of this machine, each under its own supervisor.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::Backend;
use super::recovery::Recovered;
use super::supervisor_pool::{NewSupervisor, SupervisorPool};
use super::task::{
    Connection, Greeting, StartError, Task, TaskControl, end_leftovers, kill_leftovers,
};
use crate::model::access::LoginName;
use crate::model::id::NodeId;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::runtime::os::port::{connect_as, listens};
use crate::runtime::os::programs::show_own_program;
use crate::runtime::protocol::{Start, ToDaemon, ToSupervisor, frame, next, node_failure};
use crate::runtime::storage::copies::Project;
use crate::runtime::storage::task_files::{TaskFiles, in_time};
use crate::runtime::storage::task_state::cancel_start;
use crate::spawn;

/// How long the file systems of a command and its directory may take during a start. The GPUs are
/// in use during this time.
const START_WITHIN: Duration = Duration::from_secs(15);

/// How long an answer may take that was already sent.
const ARRIVES_WITHIN: Duration = Duration::from_secs(1);

/// Runs tasks as processes.
#[derive(Clone, Debug)]
pub(crate) struct ProcessBackend {
    files: TaskFiles,
    pub(crate) supervisors: Arc<SupervisorPool>,
}

impl ProcessBackend {
    /// `program` runs as the fork server for supervisors.
    pub(crate) fn new(files: TaskFiles, program: PathBuf) -> Self {
        if let Err(error) = show_own_program(&program, &files.root) {
            tracing::warn!(%error, "tasks cannot use the command `gpuvine`");
        }
        let supervisors = SupervisorPool::new(program, files.root.to_path_buf());
        Self { files, supervisors: Arc::new(supervisors) }
    }

    /// The same with supervisors of its own, which are not isolated. They must start nothing.
    pub(crate) fn unconfined(&self) -> Self {
        let supervisors = Arc::new(self.supervisors.unconfined());
        Self { supervisors, ..self.clone() }
    }
}

impl ProcessBackend {
    /// Gives a task to a supervisor, and returns its answer. If there is none, the task will never
    /// start.
    async fn hand_over(
        &self,
        task: TaskId,
        start: &[u8],
        (chosen, is_limited): (Option<NewSupervisor>, bool),
    ) -> Option<io::Result<(Connection, ToDaemon)>> {
        let mut begun = Box::pin(async {
            match chosen {
                Some(supervisor) => hand_over(supervisor.stream, start).await,
                None => self.supervisors.hand_over(start, is_limited).await,
            }
        });
        if let Ok(answer) = timeout(START_WITHIN, &mut begun).await {
            return Some(answer);
        }
        // If this daemon was stopped for a while, the answer has arrived.
        if let Ok(answer) = timeout(ARRIVES_WITHIN, &mut begun).await {
            return Some(answer);
        }
        // Do this before reporting the failure. A supervisor that is too slow to have taken the
        // task can then not start it later.
        let folder = self.files.folder(task);
        let at = folder.clone();
        let _ = self.files.disk.run(move || Ok(cancel_start(&at))).await;
        kill_leftovers(task, &folder).await;
        // If the command has begun in the last moment, its job must not start elsewhere.
        let answer = timeout(ARRIVES_WITHIN, begun).await.ok()?;
        matches!(answer, Ok((_, ToDaemon::Started))).then_some(answer)
    }

    /// See [`Backend::start`]. A `chosen` supervisor runs this task and no other.
    pub(crate) async fn start_under(
        &self,
        chosen: Option<NewSupervisor>,
        (task, about): (TaskId, Vec<u8>),
        start: Start,
        project: Option<Project>,
    ) -> Result<Task, StartError> {
        let Self { files, supervisors } = self;
        let failed = |error| StartError::Refused(node_failure(error));
        let folder = files.folder(task);
        in_time(files.create_folder(task, about, project)).await.map_err(failed)?;
        let contact_limit = start.command.contact_limit;
        let (is_limited, can_enter) = (start.machine.is_some(), start.adopted.is_none());
        let is_reusable = chosen.is_none() && !start.uses_up_supervisor();
        let start = frame(&ToSupervisor::Start(Box::new(start)));
        let Some(begun) = self.hand_over(task, &start, (chosen, is_limited)).await else {
            return Err(StartError::Late(Task::orphan(task, folder).into()));
        };
        let refusal = match begun {
            Ok((supervisor, ToDaemon::Started)) => {
                files.prepare_folder();
                let pool = is_reusable.then(|| Arc::clone(supervisors));
                // It is of this version.
                let greeting = Greeting {
                    stdin: (0, 0),
                    contact_limit,
                    can_enter,
                    can_tell: true,
                    can_hide: true,
                    can_change: true,
                    can_shut_down: true,
                };
                return Ok(Task::follow(task, folder, Some(supervisor), greeting, pool));
            }
            Ok((_, ToDaemon::StartFailed(refusal))) => refusal,
            Ok(_) => node_failure("unexpected answer from its supervisor"),
            Err(error) => node_failure(error),
        };
        // A supervisor that died during the start may have left processes behind.
        end_leftovers(task, &folder).await;
        files.forget(task).await;
        Err(StartError::Refused(refusal))
    }
}

impl Backend for ProcessBackend {
    async fn start(
        &self,
        task: TaskId,
        about: Vec<u8>,
        start: Start,
        project: Option<Project>,
    ) -> Result<Task, StartError> {
        self.start_under(None, (task, about), start, project).await
    }

    async fn list(&self, node: NodeId) -> Vec<Recovered> {
        self.files.end_strays(node).await;
        self.supervisors.prepare();
        self.files.recover().await
    }

    async fn reconnect(&self, task: TaskId) -> Option<Task> {
        self.files.reconnect(task).await
    }

    async fn enter(&self, task: &TaskControl, login: Option<LoginName>) -> io::Result<UnixStream> {
        task.enter(login).await
    }

    async fn listens(&self, task: TaskId, port: u16) -> io::Result<bool> {
        spawn::blocking(move || listens(port, &task.to_string())).await?
    }

    async fn connect(&self, task: TaskId, port: u16) -> io::Result<TcpStream> {
        let work = self.files.work(task);
        connect_as(&in_time(self.files.disk.run(move || work.symlink_metadata())).await?, port)
            .await
    }
}

impl SupervisorPool {
    /// Gives a task to a waiting supervisor, or to a new one. Only new ones can limit it, because
    /// what earlier tasks have left in memory counts, too.
    async fn hand_over(
        &self,
        start: &[u8],
        is_limited: bool,
    ) -> io::Result<(Connection, ToDaemon)> {
        if !is_limited
            && let Some(spare) = self.take_spare()
            && let Ok(answered) = hand_over(spare, start).await
        {
            // For the next task, while this one runs.
            self.prepare();
            return Ok(answered);
        }
        hand_over(self.fork()?, start).await
    }
}

/// Returns the supervisor's answer to the start of a task.
async fn hand_over(mut stream: UnixStream, start: &[u8]) -> io::Result<(Connection, ToDaemon)> {
    stream.write_all(start).await?;
    let mut received = Vec::new();
    loop {
        match next(&mut stream, &mut received).await? {
            ToDaemon::Isolated => {}
            answer => return Ok(((stream, received), answer)),
        }
    }
}
