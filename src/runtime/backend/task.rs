//! The daemon's end of the connection to the supervisor of one task.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::supervisor_pool::SupervisorPool;
use crate::clock;
use crate::model::access::LoginName;
use crate::model::change::TaskChange;
use crate::model::contact::ContactLimit;
use crate::model::grant::Refusal;
use crate::model::stream::{Output, Progress};
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Duration, Instant, WallTime};
use crate::runtime::os::descriptors;
use crate::runtime::os::processes::{MARK, Trail, marked, signal, stuck};
use crate::runtime::protocol::{STDIN_MAX, ToDaemon, ToSupervisor, frame, take};
use crate::runtime::storage::output::written;
use crate::runtime::storage::run_place;
use crate::runtime::storage::task_state::{Ending, OUTCOME, is_supervised, load, save, trail};
use crate::runtime::storage::unsaved::Unsaved;
use crate::spawn;

/// Delay between checks for the remaining processes of a task whose supervisor died: first and
/// longest. After that they count as stuck.
const LEFT_FIRST: Duration = Duration::from_millis(1);
const LEFT_LONGEST: Duration = Duration::from_secs(4);

/// How long to wait until it is recorded that a task was lost. A dead disk must not keep its GPUs
/// busy.
const SAVED_WITHIN: Duration = Duration::from_secs(1);

/// How long a task waits for a reader that has disconnected.
const AWAY: Duration = Duration::from_secs(10);

/// Why nothing can be started in a task.
const IN_ADOPTED: &str = "shell and exec do not work in adopted jobs";
const IN_EARLIER: &str = "an earlier version of gpuvine has started the job: only its ports work";

/// An event of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The command has ended. Other processes of the task may still be running.
    CommandEnded,
    /// No process is left and the output is complete: how it ended, and when. This is the last
    /// event.
    Gone(Outcome, WallTime),
    /// SIGKILL does not end the remaining processes.
    Stuck(String),
}

/// Why a task was not started.
#[derive(Debug)]
pub(crate) enum StartError {
    /// It cannot be started, and no process of it is left.
    Refused(Refusal),
    /// Something that it needs did not respond, for example a file system. The command will not
    /// run, but a process that waits there may still exist.
    Late(Box<Task>),
}

/// What a supervisor says when a daemon connects to it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Greeting {
    /// Bytes of input that it has received, and that the task has taken.
    pub(crate) stdin: (u64, u64),
    pub(crate) contact_limit: Option<ContactLimit>,
    /// Whether it understands [`ToSupervisor::Enter`].
    pub(crate) can_enter: bool,
    /// Whether it understands [`ToSupervisor::Tell`].
    pub(crate) can_tell: bool,
    /// Whether it understands [`ToSupervisor::HideGpus`].
    pub(crate) can_hide: bool,
    /// Whether it understands [`ToSupervisor::Change`].
    pub(crate) can_change: bool,
    /// Whether it understands [`ToSupervisor::ShutDown`].
    pub(crate) can_shut_down: bool,
}

/// The connection to a supervisor, and what was received and not handled yet.
pub(crate) type Connection = (UnixStream, Vec<u8>);

/// A task with its supervisor.
#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) control: TaskControl,
    pub(crate) input: TaskInput,
    pub(crate) events: Events,
    /// Output that could not be written to the files.
    pub(crate) unsaved: Unsaved,
}

/// Sends requests to a supervisor.
#[derive(Clone, Debug)]
pub(crate) struct TaskControl {
    /// `None` after the task has ended, so that copies of this do not keep the socket open.
    writer: Arc<Mutex<Option<OwnedWriteHalf>>>,
    /// That of the task.
    pub(crate) contact_limit: Option<ContactLimit>,
    /// Whether [`Self::enter`] works. Supervisors outlive updates of the daemon.
    can_enter: bool,
    /// The same for [`Self::tell`].
    pub(crate) can_tell: bool,
    /// The same for [`Self::hide_gpus`].
    can_hide: bool,
    /// The same for [`Self::change`].
    can_change: bool,
    /// The same for [`Self::shut_down`].
    can_shut_down: bool,
}

/// The input of a task. There is only one writer.
#[derive(Debug)]
pub(crate) struct TaskInput {
    control: TaskControl,
    /// Bytes that the supervisor has received, also from earlier daemons.
    pub(crate) sent: u64,
    progress: watch::Receiver<Progress>,
}

/// Handles the messages of a supervisor.
#[derive(Debug)]
pub(crate) struct Events {
    task: TaskId,
    folder: PathBuf,
    /// What the supervisor sends, and the part that was received and not handled yet. `None` if the
    /// supervisor is gone.
    supervisor: Option<(OwnedReadHalf, Vec<u8>)>,
    /// Takes the supervisor back when the task has ended.
    supervisors: Option<Arc<SupervisorPool>>,
    control: TaskControl,
    /// How far the task is. Whoever takes the last event adds how the task ended.
    pub(crate) progress: watch::Sender<Progress>,
    unsaved: Unsaved,
    /// Runs [`TaskControl::watch_readers`] once there is unsaved output.
    readers: JoinSet<()>,
    /// Whether processes were reported that outlive their killed supervisor.
    is_stuck: bool,
    has_ended: bool,
}

impl Task {
    /// Follows a task. `supervisors` gets the supervisor back.
    pub(crate) fn follow(
        task: TaskId,
        folder: PathBuf,
        supervisor: Option<Connection>,
        greeting: Greeting,
        supervisors: Option<Arc<SupervisorPool>>,
    ) -> Self {
        let split = |(stream, received): (UnixStream, _)| {
            let (reader, writer) = stream.into_split();
            ((reader, received), writer)
        };
        let (supervisor, writer) = supervisor.map(split).unzip();
        let Greeting { stdin: (sent, input_taken), contact_limit, can_enter, .. } = greeting;
        let Greeting { can_tell, can_hide, can_change, can_shut_down, .. } = greeting;
        let writer = Arc::new(Mutex::new(writer));
        let control = TaskControl {
            writer,
            contact_limit,
            can_enter,
            can_tell,
            can_hide,
            can_change,
            can_shut_down,
        };
        let progress = watch::Sender::new(Progress { input_taken, ..Progress::default() });
        let input = TaskInput { control: control.clone(), sent, progress: progress.subscribe() };
        let unsaved = Unsaved::default();
        let events = Events {
            task,
            folder,
            supervisor,
            supervisors,
            control: control.clone(),
            progress,
            unsaved: unsaved.clone(),
            readers: JoinSet::new(),
            is_stuck: false,
            has_ended: false,
        };
        Self { control, input, events, unsaved }
    }

    /// Follows what is left of a task whose supervisor is gone.
    pub(crate) fn orphan(task: TaskId, folder: PathBuf) -> Self {
        Self::follow(task, folder, None, Greeting::default(), None)
    }
}

impl TaskControl {
    /// Ends the task: asks its processes to end, then sends SIGKILL to all its processes after
    /// `grace`. Fails if the supervisor is gone, and with it the task.
    pub(crate) async fn stop(&self, grace: Duration) -> io::Result<()> {
        let millis = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.write(&ToSupervisor::Stop(millis)).await
    }

    /// Reports that the task's home was still its home at this time.
    pub(crate) async fn home_confirmed(&self, at: Instant) -> io::Result<()> {
        self.write(&ToSupervisor::HomeConfirmed(at)).await
    }

    /// Reports that a reader has read an output up to this offset, including unsaved bytes.
    pub(crate) async fn read(&self, output: Output, upto: u64) -> io::Result<()> {
        self.write(&ToSupervisor::Read(output, upto)).await
    }

    /// Adds a message to the task's standard error, for its user.
    ///
    /// # Errors
    /// [`io::ErrorKind::Unsupported`] if the supervisor is of an earlier version.
    pub(crate) async fn tell(&self, text: String) -> io::Result<()> {
        if !self.can_tell {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.write(&ToSupervisor::Tell(text)).await
    }

    /// Changes the time limit of the task, or ends it so that its job starts again.
    ///
    /// # Errors
    /// If the supervisor is of an earlier version, or the task has just ended.
    pub(crate) async fn change(&self, change: TaskChange) -> io::Result<()> {
        if !self.can_change {
            let why = "it was started by an earlier version of gpuvine";
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        self.write(&ToSupervisor::Change(change)).await
    }

    /// See [`ToSupervisor::ShutDown`].
    pub(crate) async fn shut_down(&self, why: String, grace: Duration) -> io::Result<()> {
        if !self.can_shut_down {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.write(&ToSupervisor::ShutDown { why, grace_ms }).await
    }

    /// See [`ToSupervisor::GiveWay`].
    pub(crate) async fn give_way(&self, why: String) -> io::Result<()> {
        self.write(&ToSupervisor::GiveWay(why)).await
    }

    /// Hides the files of GPUs that have appeared since the task started.
    pub(crate) async fn hide_gpus(&self) {
        if self.can_hide {
            // Fails if the task has just ended.
            let _ = self.write(&ToSupervisor::HideGpus).await;
        }
    }

    /// Starts a process in the task, which serves the other end of the returned stream.
    ///
    /// # Errors
    /// [`io::ErrorKind::Unsupported`] if that is not possible in this task, and why.
    pub(crate) async fn enter(&self, login: Option<LoginName>) -> io::Result<UnixStream> {
        if !self.can_enter {
            // Supervisors learned this before they learned to tell.
            let why = if self.can_tell { IN_ADOPTED } else { IN_EARLIER };
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        let message = frame(&ToSupervisor::Enter { login });
        let mut control = self.writer.lock().await;
        let writer: &UnixStream = control.as_ref().ok_or(io::ErrorKind::NotConnected)?.as_ref();
        let send = || descriptors::send(writer, &message, &far);
        if writer.async_io(Interest::WRITABLE, send).await? < message.len() {
            // Does not happen with a message that is so short. As in `write`.
            *control = None;
            return Err(io::ErrorKind::WriteZero.into());
        }
        UnixStream::from_std(near)
    }

    async fn write(&self, message: &ToSupervisor) -> io::Result<()> {
        let mut control = self.writer.lock().await;
        let mut writer = control.take().ok_or(io::ErrorKind::NotConnected)?;
        writer.write_all(&frame(message)).await?;
        // Not after a part of a message, if this was cancelled or has failed.
        *control = Some(writer);
        Ok(())
    }

    /// Tells the supervisor when no reader is left for unsaved output. Runs until the task has
    /// ended.
    async fn watch_readers(self, mut readers: watch::Receiver<usize>) {
        loop {
            let back = readers.wait_for(|readers| *readers > 0);
            if tokio::time::timeout(AWAY, back).await.is_err()
                && self.write(&ToSupervisor::Unread).await.is_err()
            {
                return;
            }
            // The sender exists as long as the task.
            let _ = readers.wait_for(|readers| *readers > 0).await;
            let _ = readers.wait_for(|readers| *readers == 0).await;
        }
    }

    /// Accepts no more requests. Returns the connection, if it can be used for another task.
    async fn close(&self) -> Option<OwnedWriteHalf> {
        self.writer.lock().await.take()
    }
}

impl TaskInput {
    /// Sends input to the task. Waits while the task's pipe and the window are full.
    pub(crate) async fn write(&mut self, bytes: Bytes) -> io::Result<()> {
        for part in bytes.chunks(STDIN_MAX as usize / 4) {
            let limit = STDIN_MAX - part.len() as u64;
            let sent = self.sent;
            let has_room = |task: &Progress| {
                task.ended.is_some() || sent.saturating_sub(task.input_taken) <= limit
            };
            self.progress.wait_for(has_room).await.map_err(io::Error::other)?;
            let message = ToSupervisor::Stdin(serde_bytes::ByteBuf::from(part));
            self.control.write(&message).await?;
            self.sent += part.len() as u64;
        }
        Ok(())
    }

    /// Ends the input.
    pub(crate) async fn end(&mut self) -> io::Result<()> {
        self.control.write(&ToSupervisor::StdinEof).await
    }
}

impl Events {
    /// The next event. `None` after the last one, or if only the connection to the task was lost.
    pub(crate) async fn next(&mut self) -> Option<Event> {
        while let Some((reader, received)) = &mut self.supervisor {
            match take(received) {
                Ok(Some(message)) => {
                    if let Some(event) = self.on_message(message).await {
                        return Some(event);
                    }
                }
                Ok(None) => {
                    if reader.read_buf(received).await.is_ok_and(|len| len > 0) {
                        continue;
                    }
                    self.control.close().await;
                    if self.is_supervised().await {
                        return None;
                    }
                    self.supervisor = None;
                }
                // Only a newer supervisor sends what this daemon does not know.
                Err(error) => tracing::debug!(task = %self.task, %error, "skipped a message"),
            }
        }
        if self.has_ended { None } else { Some(self.without_supervisor().await) }
    }

    async fn on_message(&mut self, message: ToDaemon) -> Option<Event> {
        match message {
            ToDaemon::Totals(totals) => self.progress.send_modify(|task| task.written = totals),
            ToDaemon::Unsaved { output, offset, bytes } => {
                self.unsaved.push(output, offset, bytes.into_vec());
                if self.readers.is_empty() {
                    let readers = self.unsaved.readers();
                    self.readers.spawn(self.control.clone().watch_readers(readers));
                }
            }
            ToDaemon::StdinTaken(taken) => {
                self.progress.send_modify(|task| task.input_taken = taken);
            }
            ToDaemon::LastElement(last) => {
                self.progress.send_modify(|task| task.last_element = Some(last));
            }
            ToDaemon::CommandEnded => return Some(Event::CommandEnded),
            ToDaemon::Stuck(why) => {
                let folder = self.folder.clone();
                let look = move || trail(&folder).and_then(Trail::stuck);
                let told = spawn::blocking(look).await.ok().flatten();
                return Some(Event::Stuck(told.unwrap_or(why)));
            }
            ToDaemon::Gone(outcome) => {
                self.give_back().await;
                return Some(Event::Gone(outcome, clock::wall()));
            }
            ToDaemon::Hello { .. }
            | ToDaemon::Isolated
            | ToDaemon::Process(_)
            | ToDaemon::Started
            | ToDaemon::StartFailed(_) => {}
        }
        None
    }

    /// The task has ended: its supervisor waits for the next one.
    async fn give_back(&mut self) {
        self.has_ended = true;
        let (reader, writer) = (self.supervisor.take(), self.control.close().await);
        let Some(supervisors) = &self.supervisors else { return };
        if let (Some((reader, received)), Some(writer)) = (reader, writer)
            && received.is_empty()
            && let Ok(supervisor) = reader.reunite(writer)
        {
            supervisors.give_back(supervisor);
        }
        supervisors.prepare();
    }

    async fn is_supervised(&self) -> bool {
        let folder = self.folder.clone();
        spawn::blocking(move || is_supervised(&folder)).await.unwrap_or(false)
    }

    /// Handles a supervisor that is gone. If it has not recorded an outcome, it was killed. All
    /// processes of its task are then killed too, however long that takes, because they use the
    /// GPUs.
    async fn without_supervisor(&mut self) -> Event {
        let kept = self.folder.join(OUTCOME);
        let recorded = spawn::blocking(move || load::<Ending>(&kept)).await;
        if let Ok(Ok(ending)) = recorded {
            return self.end(ending);
        }
        if !self.is_stuck {
            tracing::warn!(task = %self.task, "a supervisor was killed; ending its task");
        }
        loop {
            let left = end_leftovers(self.task, &self.folder).await;
            if !left.is_empty() {
                if !std::mem::replace(&mut self.is_stuck, true) {
                    return Event::Stuck(stuck(&left));
                }
            } else if self.is_supervised().await {
                // It hangs before it has said who it is, and would still start the command.
                tokio::time::sleep(LEFT_LONGEST).await;
            } else {
                break;
            }
        }
        let outcome = Outcome::Lost { why: "its supervisor process was killed".into() };
        let (folder, kept) = (self.folder.clone(), self.folder.join(OUTCOME));
        let totals = spawn::blocking(move || {
            run_place::gather_after_loss(&folder);
            written(&folder)
        });
        let totals = totals.await.unwrap_or_default();
        let ending = Ending { outcome, totals, at: Some(clock::wall()) };
        // Saves this work at the next start. Not possible if the disk is full or dead.
        let copy = ending.clone();
        let saved = spawn::blocking(move || save(&kept, &copy));
        let _ = tokio::time::timeout(SAVED_WITHIN, saved).await;
        self.end(ending)
    }

    fn end(&mut self, Ending { outcome, totals, at }: Ending) -> Event {
        self.has_ended = true;
        self.progress.send_modify(|task| task.written = totals);
        Event::Gone(outcome, at.unwrap_or_else(clock::wall))
    }
}

/// Kills every process of a task whose supervisor is gone or does not respond, and waits some time
/// for them to end. Returns those that remain.
pub(crate) async fn end_leftovers(task: TaskId, folder: &Path) -> Vec<Pid> {
    let mut wait = LEFT_FIRST;
    loop {
        let left = kill_leftovers(task, folder).await;
        if left.is_empty() || wait > LEFT_LONGEST {
            return left;
        }
        tokio::time::sleep(wait).await;
        wait *= 2;
    }
}

/// Sends SIGKILL to every process of a task whose supervisor is gone or does not respond, and
/// returns them. They execute nothing more, even if they wait for a dead disk and cannot end.
pub(crate) async fn kill_leftovers(task: TaskId, folder: &Path) -> Vec<Pid> {
    let folder = folder.to_owned();
    let kill = move || {
        let mut left = trail(&folder).map(Trail::all).unwrap_or_default();
        left.extend(marked(&task.to_string()));
        signal(&left, Signal::KILL);
        left
    };
    spawn::blocking(kill).await.unwrap_or_else(|panicked| {
        tracing::error!(%task, mark = MARK, %panicked, "cannot find the processes of a task");
        Vec::new()
    })
}
