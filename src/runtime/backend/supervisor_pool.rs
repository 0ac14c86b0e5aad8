//! Provides supervisors: those whose task has ended, and new ones from a fork server.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Stdio;

use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::model::grant::Refusal;
use crate::model::time::Duration;
use crate::runtime::SUPERVISOR;
use crate::runtime::os::{descriptors, open_files};
use crate::runtime::protocol::{ToDaemon, ToSupervisor, frame, next};
use crate::spawn;

/// Most supervisors that wait for a task.
const SPARES_MAX: usize = 8;

/// How long the first supervisor may take to set up its namespaces. Usually milliseconds.
const PROBE_MAX: Duration = Duration::from_secs(30);

/// The supervisors for the tasks in one folder.
#[derive(Debug)]
pub(crate) struct SupervisorPool {
    /// The program that runs as the fork server.
    program: PathBuf,
    /// The folder with the folders of all tasks.
    root: PathBuf,
    /// Folders hidden from tasks, if tasks are isolated. The first one contains `root`.
    hidden: Mutex<Vec<PathBuf>>,
    /// The socket of the fork server, once it was started.
    server: Mutex<Option<UnixStream>>,
    /// The standard output of the fork server and of all supervisors, if somebody waits for their
    /// end.
    alive: Mutex<Option<PipeWriter>>,
    /// Supervisors that wait for a task, so that starting a task is faster.
    spares: Mutex<Vec<tokio::net::UnixStream>>,
}

/// A supervisor that has had no task yet. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct NewSupervisor {
    pub(crate) pid: u32,
    pub(super) stream: tokio::net::UnixStream,
}

impl SupervisorPool {
    /// `program` runs as the fork server, `root` is the folder with the folders of all tasks.
    pub(crate) fn new(program: PathBuf, root: PathBuf) -> Self {
        Self {
            program,
            root,
            hidden: Mutex::default(),
            server: Mutex::default(),
            alive: Mutex::default(),
            spares: Mutex::default(),
        }
    }

    /// The same without isolation, and without a fork server yet.
    pub(crate) fn unconfined(&self) -> Self {
        Self::new(self.program.clone(), self.root.clone())
    }

    /// A pipe that ends when this daemon and all its supervisors have ended. Call it before the
    /// first supervisor starts.
    pub(crate) fn lifetime(&self) -> io::Result<PipeReader> {
        let (ended, alive) = io::pipe()?;
        *self.alive.lock() = Some(alive);
        Ok(ended)
    }

    /// Takes a waiting supervisor, if there is one. It may have died.
    pub(crate) fn take_spare(&self) -> Option<tokio::net::UnixStream> {
        self.spares.lock().pop()
    }

    /// Returns a supervisor whose task has ended. If too many are waiting, it is dropped and ends.
    pub(crate) fn give_back(&self, supervisor: tokio::net::UnixStream) {
        let mut spares = self.spares.lock();
        if spares.len() < SPARES_MAX {
            spares.push(supervisor);
        }
    }

    /// Ensures that a supervisor is waiting for the next task. Ignores errors, because they occur
    /// again when the task is started.
    pub(crate) fn prepare(&self) {
        let mut spares = self.spares.lock();
        if spares.is_empty() {
            spares.extend(self.fork().ok());
        }
    }

    /// Forks a new supervisor. If the fork fails, its socket is closed.
    pub(crate) fn fork(&self) -> io::Result<tokio::net::UnixStream> {
        let mut server = self.server.lock();
        if let Some(Ok(supervisor)) = server.as_ref().map(fork_from) {
            return Ok(supervisor);
        }
        // There was no fork server yet, or it was killed.
        let started = self.start_server(&self.hidden.lock())?;
        fork_from(server.insert(started))
    }

    /// Forks a new supervisor, and waits until it is in its control group.
    pub(crate) async fn fork_with_pid(&self) -> io::Result<NewSupervisor> {
        let (mut stream, mut received) = (self.fork()?, Vec::new());
        stream.write_all(&frame(&ToSupervisor::Identify)).await?;
        loop {
            match next(&mut stream, &mut received).await? {
                ToDaemon::Isolated => {}
                ToDaemon::Process(pid) => return Ok(NewSupervisor { pid, stream }),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }

    /// Hides these folders, and the processes of other tasks, from all tasks that start from now
    /// on. The first one must contain the folder with all tasks. Each task still sees its private
    /// folder. If the system does not allow it, returns an error, and tasks are not isolated.
    pub(crate) async fn isolate(&self, hidden: Vec<PathBuf>) -> io::Result<()> {
        let server = self.start_server(&hidden)?;
        let mut supervisor = fork_from(&server)?;
        let mut received = Vec::new();
        match tokio::time::timeout(PROBE_MAX, next(&mut supervisor, &mut received)).await {
            Ok(Ok(ToDaemon::Isolated)) => self.give_back(supervisor),
            Ok(Ok(ToDaemon::StartFailed(Refusal::CannotStart { why, .. }))) => {
                return Err(io::Error::other(why));
            }
            Ok(Ok(_)) => return Err(io::ErrorKind::InvalidData.into()),
            Ok(Err(error)) => return Err(error),
            // It is slow, but nothing was refused. From now on tasks are isolated or fail to start.
            Err(_elapsed) => {}
        }
        *self.hidden.lock() = hidden;
        *self.server.lock() = Some(server);
        Ok(())
    }

    /// Whether tasks are isolated.
    pub(crate) fn isolates(&self) -> bool {
        !self.hidden.lock().is_empty()
    }

    fn start_server(&self, hidden: &[PathBuf]) -> io::Result<UnixStream> {
        let (near, far) = UnixStream::pair()?;
        // Do not wait for a fork server that has stopped reading.
        near.set_nonblocking(true)?;
        let alive = self.alive.lock().as_ref().map(PipeWriter::try_clone).transpose()?;
        let mut server = Command::new(&self.program)
            .arg(SUPERVISOR)
            .arg(&self.root)
            .arg(open_files::for_tasks().map_or_else(|| "-".into(), |limit| limit.to_string()))
            .args(hidden)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::from(OwnedFd::from(far)))
            .stdout(alive.map_or_else(Stdio::null, Stdio::from))
            .stderr(Stdio::null())
            .kill_on_drop(false)
            .spawn()?;
        spawn::task(async move {
            // Only to reap the process.
            let _ = server.wait().await;
        });
        Ok(near)
    }
}

/// Sends the fork server a socket for a new supervisor, and returns the other end.
fn fork_from(server: &UnixStream) -> io::Result<tokio::net::UnixStream> {
    let (near, far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;
    descriptors::send(server, &[0], far)?;
    tokio::net::UnixStream::from_std(near)
}
