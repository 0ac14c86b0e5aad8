//! Finds the tasks of earlier starts of the daemon.
//!
//! There are two steps. [`TaskFiles::recover`] only reads the folders, so a supervisor that does
//! not answer (stalled disk, swapped out) delays neither the start of the daemon nor other tasks.
//! [`TaskFiles::reconnect`] then connects to the supervisor of one task, and waits as long as that
//! takes: while the supervisor exists, the task is healthy.

use std::io;
use std::os::unix::net::UnixStream as StdStream;
use std::path::Path;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tokio::net::UnixStream;

use super::task::{Greeting, Task, end_leftovers};
use crate::clock;
use crate::model::backoff::Backoff;
use crate::model::id::NodeId;
use crate::model::replica::TaskHome;
use crate::model::stream::Output;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::Duration;
use crate::runtime::os::processes::running;
use crate::runtime::protocol::{ToDaemon, next};
use crate::runtime::storage::output::written;
use crate::runtime::storage::run_place;
use crate::runtime::storage::task_files::TaskFiles;
use crate::runtime::storage::task_folders::tasks;
use crate::runtime::storage::task_state::{
    About, Ending, HOME, OUTCOME, SOCKET, cancel_start, is_supervised, load, load_about, task_of,
};

/// Folders that are read at the same time.
const READ_AT_ONCE: usize = 8;

/// How long to wait for a supervisor's greeting before connecting again. Each connection takes a
/// place in the supervisor's accept queue.
const GREETING: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));

/// Delay before connecting again to a supervisor that does not listen yet. It listens as soon as it
/// notices that its daemon is gone, usually before the next one has started.
const LISTENING: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// A task from before this start of the daemon.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) task: TaskId,
    /// The data that the daemon stored about it.
    pub(crate) about: Vec<u8>,
    /// Its job's home, if another node has become it since the start.
    pub(crate) home: Option<TaskHome>,
    /// How it ended. `None` if it may still be running: use [`TaskFiles::reconnect`] to find out.
    pub(crate) ended: Option<Ending>,
}

impl TaskFiles {
    /// Finds the tasks of earlier starts that are not in the archive. Does not wait for running
    /// tasks.
    pub(crate) async fn recover(&self) -> Vec<Recovered> {
        let (root, archive) = (Arc::clone(&self.root), Arc::clone(&self.archive));
        let unarchived = move || {
            let mut tasks = tasks(&root);
            tasks.retain(|task| !matches!(archive.record(*task), Ok(Some(_))));
            Ok(tasks)
        };
        let tasks = self.disk.run(unarchived).await.unwrap_or_default();
        let found = tasks.into_iter().map(|task| recover(self, task));
        let found: Vec<_> = stream::iter(found).buffered(READ_AT_ONCE).collect().await;
        found.into_iter().flatten().collect()
    }

    /// Ends tasks of this node that are running without a folder, because an old copy has replaced
    /// the daemon's state. Nobody knows them: their jobs start again, and their GPUs seem free.
    pub(crate) async fn end_strays(&self, node: NodeId) {
        let root = Arc::clone(&self.root);
        let find = move || Ok(running(&root, &node.to_string()));
        let found = self.disk.run(find).await.unwrap_or_default();
        for task in found.iter().filter_map(|name| task_of(name)) {
            let folder = self.folder(task);
            if !folder.exists() {
                tracing::warn!(%task, "ending a task that an old copy of this node's data lacks");
                end_leftovers(task, &folder).await;
            }
        }
    }

    /// Finds a task again that may be running, or what is left of it. Waits as long as its
    /// supervisor exists. `None` if its command was never started: the home may place it again.
    pub(crate) async fn reconnect(&self, task: TaskId) -> Option<Task> {
        let (mut refused, mut timed_out) = (0, 0);
        loop {
            match tokio::time::timeout(GREETING.wait(timed_out), greet(self, task)).await {
                Ok(Ok(alive)) => {
                    tracing::info!(%task, "found a running task again");
                    return Some(alive);
                }
                Ok(Err(_)) => {
                    let folder = self.folder(task);
                    let look = move || Ok((is_supervised(&folder), may_have_run(&folder)));
                    match self.disk.run(look).await {
                        Ok((false, false)) => return None,
                        Ok((false, true)) => return Some(Task::orphan(task, self.folder(task))),
                        Ok((true, _)) | Err(_) => {}
                    }
                    tokio::time::sleep(LISTENING.wait(refused)).await;
                    refused += 1;
                }
                Err(_elapsed) => {
                    tracing::warn!(%task, "waiting for the supervisor of a running task");
                    timed_out += 1;
                }
            }
        }
    }
}

async fn recover(files: &TaskFiles, task: TaskId) -> Option<Recovered> {
    let folder = files.folder(task);
    match files.disk.run(move || inspect(task, &folder)).await {
        Ok(Some(found)) => return Some(found),
        Ok(None) => {}
        Err(error) => {
            // The daemon was killed while it wrote this, or it is damaged: the home is unknown.
            tracing::warn!(%task, %error, "cannot read a task's directory");
            end_leftovers(task, &files.folder(task)).await;
        }
    }
    files.forget(task).await;
    None
}

/// Connects to a supervisor and waits for its greeting.
async fn greet(files: &TaskFiles, task: TaskId) -> io::Result<Task> {
    let folder = files.folder(task);
    let at = folder.clone();
    let stream = files.disk.run(move || connect(&at)).await?;
    let mut stream = UnixStream::from_std(stream)?;
    let mut received = Vec::new();
    match next(&mut stream, &mut received).await? {
        ToDaemon::Hello {
            stdin,
            contact_limit,
            last_element,
            can_enter,
            can_tell,
            can_hide,
            can_change,
            can_shut_down,
        } => {
            let supervisor = Some((stream, received));
            let greeting = Greeting {
                stdin,
                contact_limit,
                can_enter,
                can_tell,
                can_hide,
                can_change,
                can_shut_down,
            };
            let task = Task::follow(task, folder, supervisor, greeting, None);
            task.events.progress.send_modify(|progress| progress.last_element = last_element);
            Ok(task)
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Reads a task's folder. `None` if the command was not started, and cannot be started later.
fn inspect(task: TaskId, folder: &Path) -> io::Result<Option<Recovered>> {
    let About { about, boot } = load_about(folder)?;
    let home = load(&folder.join(HOME)).ok();
    let found = |ended| Ok(Some(Recovered { task, about: about.into_vec(), home, ended }));
    let recorded = || load::<Ending>(&folder.join(OUTCOME)).ok();
    if boot != clock::boot() {
        let outcome = Outcome::Lost { why: "its machine was restarted".into() };
        run_place::gather_after_loss(folder);
        return found(
            recorded().or_else(|| Some(Ending { outcome, totals: written(folder), at: None })),
        );
    }
    // Do this first, so that a slow supervisor cannot take the task later.
    if cancel_start(folder) {
        return Ok(None);
    }
    // In this order: the record is complete only after the supervisor has ended.
    let ended = if is_supervised(folder) { None } else { recorded() };
    if ended.is_none() && !is_supervised(folder) && !may_have_run(folder) {
        return Ok(None);
    }
    found(ended)
}

/// Whether the command may have run: a supervisor first creates the output files.
fn may_have_run(folder: &Path) -> bool {
    [Output::Stdout.name(), OUTCOME].iter().any(|name| folder.join(name).exists())
}

/// Connects to a supervisor's socket, even if its path is too long for a socket address.
fn connect(folder: &Path) -> io::Result<StdStream> {
    #[cfg(target_os = "linux")]
    let stream = {
        use std::os::fd::AsRawFd as _;
        let directory = std::fs::File::open(folder)?;
        StdStream::connect(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))?
    };
    #[cfg(not(target_os = "linux"))]
    let stream = StdStream::connect(folder.join(SOCKET))?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::UnixListener;

    use super::super::process_backend::ProcessBackend;
    use super::super::task::{Event, StartError};
    use super::*;
    use crate::model::id::{Attempt, JobId};
    use crate::model::stream::Offsets;
    use crate::model::task::TaskSpec;
    use crate::runtime::backend::Backend as _;
    use crate::runtime::protocol::{Start, frame};
    use crate::runtime::storage::task_state::{ABOUT, make_dir, save, take_task};

    fn files() -> (tempfile::TempDir, TaskFiles) {
        let root = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(root.path().to_owned()).unwrap();
        (root, files)
    }

    fn written_down(files: &TaskFiles) -> TaskId {
        let task = TaskId { job: JobId::from_bits(7), attempt: Attempt(1), rank: 0 };
        let about = About { about: b"x".to_vec().into(), boot: clock::boot() };
        make_dir(&files.folder(task)).unwrap();
        save(&files.folder(task).join(ABOUT), &about).unwrap();
        task
    }

    /// A supervisor that starts to listen.
    async fn listen(folder: &Path) {
        greet_all(UnixListener::bind(folder.join(SOCKET)).unwrap()).await;
    }

    /// Greets every daemon that connects.
    async fn greet_all(listener: UnixListener) {
        let mut daemons = Vec::new();
        while let Ok((mut daemon, _)) = listener.accept().await {
            let hello = ToDaemon::Hello {
                stdin: (0, 0),
                contact_limit: None,
                last_element: None,
                can_enter: false,
                can_tell: false,
                can_hide: false,
                can_change: false,
                can_shut_down: false,
            };
            // A daemon that has connected again does not receive this.
            let _ = daemon.write_all(&frame(&hello)).await;
            daemons.push(daemon);
        }
    }

    /// Before the fix, a daemon that was killed between recording a task and starting it told the
    /// home that the task was lost, although nothing had run.
    #[tokio::test]
    async fn a_task_that_was_only_written_down_never_was() {
        let (_root, files) = files();
        let task = written_down(&files);
        assert!(files.recover().await.is_empty());
        assert!(!files.folder(task).exists());
        // The supervisor had already taken the task and was killed too.
        let task = written_down(&files);
        drop(take_task(&files.folder(task)).unwrap());
        assert!(files.recover().await.is_empty());
        assert!(!files.folder(task).exists());
    }

    /// Before the fix, a restarted daemon obeyed a home that was replaced.
    #[tokio::test]
    async fn a_later_daemon_knows_the_latest_home() {
        let (_root, files) = files();
        let task = written_down(&files);
        let supervisor = take_task(&files.folder(task)).unwrap();
        assert_eq!(files.recover().await[0].home, None);
        let home = TaskHome { node: NodeId([7; 32]), epoch: 2, secret: 5 };
        files.change_home(task, home).await.unwrap();
        assert_eq!(files.recover().await[0].home, Some(home));
        drop(supervisor);
    }

    /// If there are output files, the command may have run.
    #[tokio::test]
    async fn a_task_whose_supervisor_was_killed_is_lost() {
        let (_root, files) = files();
        let task = written_down(&files);
        let folder = files.folder(task);
        drop(take_task(&folder).unwrap());
        std::fs::write(folder.join(Output::Stdout.name()), "partial").unwrap();
        let found = files.recover().await;
        assert!(matches!(found[..], [Recovered { ended: None, .. }]), "{found:?}");
        let mut left = files.reconnect(task).await.unwrap();
        let end = left.events.next().await;
        assert!(matches!(end, Some(Event::Gone(Outcome::Lost { .. }, _))), "{end:?}");
        assert_eq!(left.events.next().await, None);
        // The output so far is kept.
        let totals = Offsets { stdout: 7, stderr: 0 };
        assert_eq!(left.events.progress.borrow().written, totals);
        // The result is recorded for the next start.
        let found = files.recover().await;
        let [Recovered { ended: Some(end), .. }] = &found[..] else { panic!("{found:?}") };
        assert!(matches!(end.outcome, Outcome::Lost { .. }) && end.totals == totals, "{end:?}");
    }

    /// The daemon that requested the start is gone. Either the next daemon or the supervisor is
    /// faster.
    #[tokio::test]
    async fn a_task_is_taken_up_or_given_up_and_never_both() {
        let (_root, files) = files();
        let task = written_down(&files);
        let folder = files.folder(task);
        assert!(cancel_start(&folder));
        assert!(!cancel_start(&folder) && take_task(&folder).is_err() && !is_supervised(&folder));
        files.forget(task).await;
        written_down(&files);
        let supervisor = take_task(&folder).unwrap();
        assert!(!cancel_start(&folder) && take_task(&folder).is_err() && is_supervised(&folder));
        drop(supervisor);
        assert!(!is_supervised(&folder));
    }

    /// A supervisor listens only after it has noticed that its daemon is gone. The next daemon may
    /// be faster.
    #[tokio::test]
    async fn a_supervisor_that_does_not_listen_yet_is_waited_for() {
        let (_root, files) = files();
        let task = written_down(&files);
        let folder = files.folder(task);
        let supervisor = take_task(&folder).unwrap();
        assert!(matches!(files.recover().await[..], [Recovered { ended: None, .. }]));
        let found = tokio::select! {
            biased;
            found = files.reconnect(task) => found,
            // Runs when `reconnect` waits for the first time.
            () = listen(&folder) => unreachable!("it listens forever"),
        };
        assert!(found.is_some());
        drop(supervisor);
    }

    /// Before the fix, a healthy task was killed if its supervisor was swapped out for more than
    /// ten seconds while the daemon restarted.
    #[tokio::test(start_paused = true)]
    async fn a_supervisor_that_is_stalled_for_minutes_keeps_its_task() {
        let (_root, files) = files();
        let task = written_down(&files);
        let folder = files.folder(task);
        let supervisor = take_task(&folder).unwrap();
        let listener = UnixListener::bind(folder.join(SOCKET)).unwrap();
        assert!(matches!(files.recover().await[..], [Recovered { ended: None, .. }]));
        let stalled = async {
            let minutes = tokio::time::timeout(Duration::from_secs(300), std::future::pending());
            let _: Result<(), _> = minutes.await;
            greet_all(listener).await;
        };
        let found = tokio::select! {
            found = files.reconnect(task) => found,
            () = stalled => unreachable!("it listens forever"),
        };
        assert!(found.is_some());
        drop(supervisor);
    }

    /// Before the fix, the task was killed.
    #[tokio::test]
    async fn a_supervisor_that_is_only_disconnected_keeps_its_task() {
        let (_root, files) = files();
        let task = written_down(&files);
        let supervisor = take_task(&files.folder(task)).unwrap();
        let (near, far) = UnixStream::pair().unwrap();
        let mut alive = Task::follow(
            task,
            files.folder(task),
            Some((near, Vec::new())),
            Greeting::default(),
            None,
        );
        drop(far);
        assert_eq!(alive.events.next().await, None);
        drop(supervisor);
    }

    /// Such a supervisor would drop the connection.
    #[tokio::test]
    async fn a_supervisor_of_an_earlier_version_gets_no_message_that_it_does_not_know() {
        let (_root, files) = files();
        let task = written_down(&files);
        let (near, far) = UnixStream::pair().unwrap();
        let supervisor = Some((near, Vec::new()));
        let greeting = Greeting { can_enter: false, ..Greeting::default() };
        let alive = Task::follow(task, files.folder(task), supervisor, greeting, None);
        let refused = alive.control.enter(None).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::Unsupported);
        let nothing = far.try_read(&mut [0]).unwrap_err();
        assert_eq!(nothing.kind(), io::ErrorKind::WouldBlock);
    }

    /// By then the task was sent to another node, and its GPU was free.
    #[tokio::test(start_paused = true)]
    async fn a_supervisor_that_is_slow_to_take_a_task_up_comes_too_late() {
        let root = tempfile::tempdir().unwrap();
        let program = root.path().join("slow");
        // Not written by this process: children of other tests could have it open for writing.
        let write = r"printf '#!/bin/sh\nexec sleep 5\n' > $0 && chmod +x $0";
        let written = std::process::Command::new("sh").args(["-c", write]).arg(&program).status();
        assert!(written.unwrap().success());
        let files = TaskFiles::open(root.path().join("tasks")).unwrap();
        let backend = ProcessBackend::new(files.clone(), program);
        let task = TaskId { job: JobId::from_bits(7), attempt: Attempt(1), rank: 0 };
        let command = TaskSpec { args: vec![b"true".to_vec().into()], ..TaskSpec::default() };
        let folder = files.folder(task).into_os_string().into_vec().into();
        let start = Start { folder, command, output_max: 1 << 20, ..Start::default() };
        let end = backend.start(task, Vec::new(), start, None).await;
        assert!(matches!(end, Err(StartError::Late(_))), "{end:?}");
        assert!(take_task(&files.folder(task)).is_err());
    }
}
