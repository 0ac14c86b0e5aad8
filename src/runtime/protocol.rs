//! Messages between a daemon and a supervisor: length-prefixed CBOR on a Unix stream.
//!
//! Their versions may differ: an updated daemon finds the supervisors of the old one. Add new
//! messages as new variants at the end.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

use super::environment::Variable;
use super::hiding::Hiding;
use super::os::account::Account;
use super::os::processes::ForeignProcess;
use super::storage::shared_data::SharedData;
use crate::model::access::LoginName;
use crate::model::array::Batch;
use crate::model::cbor;
use crate::model::change::TaskChange;
use crate::model::contact::ContactLimit;
use crate::model::grant::Refusal;
use crate::model::id::JobId;
use crate::model::machine_need::MachineNeed;
use crate::model::stream::{LastElement, Offsets, Output};
use crate::model::task::{Outcome, TaskSpec};
use crate::model::time::Instant;

/// Most bytes of one message. The largest is a command with its arguments and environment.
pub(super) const MESSAGE_MAX: usize = 4 * 1024 * 1024;

/// Most bytes of input that were sent and not yet taken by the task's pipe.
pub(super) const STDIN_MAX: u64 = 256 * 1024;

/// Daemon to supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ToSupervisor {
    /// Start this task.
    Start(Box<Start>),
    /// Before a task: answer with [`ToDaemon::Process`].
    Identify,
    /// Input for the task.
    Stdin(serde_bytes::ByteBuf),
    /// End of the input.
    StdinEof,
    /// End the task: SIGTERM, then SIGKILL after this many milliseconds.
    Stop(u64),
    /// A reader has read an output up to this offset, including unsaved bytes.
    Read(Output, u64),
    /// No reader is attached.
    Unread,
    /// The task's home was still its home at this time.
    HomeConfirmed(Instant),
    /// Start a process in the task that serves a user. The socket for it comes with the first byte
    /// of this message. Only for supervisors that [can do it](ToDaemon::Hello).
    Enter {
        /// See [`AccessTo::Process`](crate::model::access::AccessTo::Process).
        #[serde(default)]
        login: Option<LoginName>,
    },
    /// Add this message to the task's standard error. Only for supervisors that
    /// [can do it](ToDaemon::Hello).
    Tell(String),
    /// Hide the files of GPUs that have appeared since the task started. Only for supervisors that
    /// [can do it](ToDaemon::Hello).
    HideGpus,
    /// Only for supervisors that [can do it](ToDaemon::Hello).
    Change(TaskChange),
    /// End the task so that its job starts again, for this reason. Only for preemptible tasks,
    /// which no earlier version has started.
    GiveWay(String),
    /// The system is about to kill the task, which has so many milliseconds to save its work. Only
    /// for supervisors that [can do it](ToDaemon::Hello).
    ShutDown { why: String, grace_ms: u64 },
}

/// The task that a supervisor starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The task's folder.
    pub(crate) folder: serde_bytes::ByteBuf,
    /// The command. Its own variables only say what the user has set.
    pub(crate) command: TaskSpec,
    /// The environment. The supervisor adds the paths that depend on its mounts.
    pub(crate) env: Vec<Variable>,
    /// The names of those variables that the node's operator has set. Containers do not get them.
    #[serde(default)]
    pub(crate) node_variables: Vec<String>,
    /// Bytes kept of each output.
    pub(crate) output_max: u64,
    /// Milliseconds between SIGTERM and SIGKILL for processes that outlive the command.
    pub(crate) grace_ms: u64,
    /// The account that the task runs as, if it is not the supervisor's.
    #[serde(default)]
    pub(crate) account: Option<Account>,
    /// Whether the task may connect only to its own abstract Unix sockets.
    #[serde(default)]
    pub(crate) separates_sockets: bool,
    /// What the task must not see, because its user is not the owner of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hiding: Option<Hiding>,
    /// Whether the task sees the pipes of MPS, and the shared memory of the node.
    #[serde(default)]
    pub(crate) uses_mps: bool,
    /// The elements that run the command one after the other, if the job is an array.
    #[serde(default)]
    pub(crate) batch: Option<Batch>,
    /// What the tasks of this user keep on the node, if the task needs it.
    #[serde(default)]
    pub(crate) cache: Option<serde_bytes::ByteBuf>,
    /// The home that its user has on the node, if the task does not get that of its account. HOME
    /// in `env` stays that of the account, where the node's installers are found.
    #[serde(default)]
    pub(crate) home: Option<serde_bytes::ByteBuf>,
    /// What the task only reads.
    #[serde(default)]
    pub(crate) data: Vec<SharedData>,
    /// The paths that it shares with other tasks.
    #[serde(default)]
    pub(crate) live: Vec<SharedPathMount>,
    /// Messages for the user, before the output of the command.
    #[serde(default)]
    pub(crate) notices: Vec<String>,
    /// The device files of its GPUs. Those of all others are hidden. `None` if they are unknown.
    #[serde(default)]
    pub(crate) gpu_files: Option<Vec<serde_bytes::ByteBuf>>,
    /// The CPUs and the memory that are kept for it.
    #[serde(default)]
    pub(crate) machine: MachineNeed,
    /// When its home was last known to be its home, if the task must end without it.
    #[serde(default)]
    pub(crate) home_confirmed: Option<Instant>,
    /// What [`HOST_FILE`](super::environment::team::HOST_FILE) says, if there is one.
    #[serde(default)]
    pub(crate) host_file: Option<String>,
    /// The nodes of its job as lines for `/etc/hosts`, if there are several.
    #[serde(default)]
    pub(crate) hosts: String,
    /// Where a link to its temporary folder is made, if it needs one. See
    /// [`environment::short_path`].
    ///
    /// [`environment::short_path`]: super::environment::short_path
    #[serde(default)]
    pub(crate) short_path: Option<serde_bytes::ByteBuf>,
    /// The process that the task stands for, instead of a command. Its supervisor must see the
    /// processes of the machine: see [`ProcessBackend::unconfined`].
    ///
    /// [`ProcessBackend::unconfined`]: super::ProcessBackend::unconfined
    #[serde(default)]
    pub(crate) adopted: Option<ForeignProcess>,
}

impl Start {
    /// See [`Hiding::is_strict`].
    pub(super) fn hides_strictly(&self) -> bool {
        self.hiding.as_ref().is_some_and(|hiding| hiding.is_strict)
    }

    /// Whether the supervisor ends with the task, because its control group or its separate sockets
    /// would also restrict the next task.
    pub(super) fn uses_up_supervisor(&self) -> bool {
        self.machine.is_some() || self.separates_sockets && self.hides_strictly()
    }

    /// Its data that is outside of the project on the user's machine, with its path there.
    pub(super) fn data_paths(&self) -> Vec<(&SharedData, std::path::PathBuf)> {
        let mut paths = self.command.options().data_paths;
        self.data
            .iter()
            .filter_map(|data| Some((data, paths.remove(str::from_utf8(&data.at).ok()?)?.into())))
            .collect()
    }

    /// The folder with those of all tasks.
    pub(super) fn tasks(&self) -> &Path {
        self.folder().parent().unwrap_or_else(|| self.folder())
    }

    /// The task's folder.
    pub(super) fn folder(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.folder))
    }

    /// The value of a variable of the task.
    pub(super) fn variable(&self, name: &str) -> Option<&OsStr> {
        let found = self.env.iter().find(|variable| variable.0 == name.as_bytes());
        found.map(|(_, value)| OsStr::from_bytes(value))
    }

    /// Sets a variable of the task.
    pub(super) fn set(&mut self, name: &str, value: &Path) {
        self.env.retain(|variable| variable.0 != name.as_bytes());
        self.env
            .push((name.as_bytes().to_vec().into(), value.as_os_str().as_bytes().to_vec().into()));
    }

    /// Sets a variable of the task, unless its user has.
    pub(super) fn set_default(&mut self, name: &str, value: &Path) {
        if self.variable(name).is_none() {
            self.set(name, value);
        }
    }
}

/// Supervisor to daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ToDaemon {
    /// The first message to a daemon that reconnects.
    Hello {
        /// Bytes of input that were received, and that the task has taken.
        stdin: (u64, u64),
        /// That of the task.
        #[serde(default)]
        contact_limit: Option<ContactLimit>,
        /// See [`ToDaemon::LastElement`].
        #[serde(default)]
        last_element: Option<LastElement>,
        /// Whether the supervisor understands [`ToSupervisor::Enter`].
        #[serde(default)]
        can_enter: bool,
        /// Whether it understands [`ToSupervisor::Tell`].
        #[serde(default)]
        can_tell: bool,
        /// Whether it understands [`ToSupervisor::HideGpus`].
        #[serde(default)]
        can_hide: bool,
        /// Whether it understands [`ToSupervisor::Change`].
        #[serde(default)]
        can_change: bool,
        /// Whether it understands [`ToSupervisor::ShutDown`].
        #[serde(default)]
        can_shut_down: bool,
    },
    /// The command was started.
    Started,
    /// The command could not be started.
    StartFailed(Refusal),
    /// The amount of output so far.
    Totals(Offsets),
    /// Total bytes of input that the task's pipe has taken.
    StdinTaken(u64),
    /// The command has ended. Other processes of the task may still be running.
    CommandEnded,
    /// No process is left, and all output is in the files.
    Gone(Outcome),
    /// SIGKILL does not end these processes.
    Stuck(String),
    /// Output that could not be written to the disk. Sent before the totals that include it.
    Unsaved {
        /// Which output.
        output: Output,
        /// The offset of these bytes in the output.
        offset: u64,
        /// The bytes.
        bytes: serde_bytes::ByteBuf,
    },
    /// The first message of a supervisor with its own namespaces: it is ready for a task.
    Isolated,
    /// The id of the supervisor's process, as the daemon sees it. It is in its control group.
    Process(u32),
    /// After the element that is running, no further one of the batch is started.
    LastElement(LastElement),
}

/// The answer if a problem of this node prevents the start of a task.
pub(super) fn node_failure(error: impl std::fmt::Display) -> Refusal {
    let why = format!("the node cannot start a task: {error}");
    Refusal::CannotStart { why, elsewhere: true }
}

/// Encodes a message with its length in front.
pub(super) fn frame(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    cbor::append(message, &mut bytes);
    let len = u32::try_from(bytes.len() - 4).unwrap_or(u32::MAX);
    bytes[..4].copy_from_slice(&len.to_be_bytes());
    bytes
}

/// Removes the first complete message from the received bytes.
pub(super) fn take<M: DeserializeOwned>(received: &mut Vec<u8>) -> io::Result<Option<M>> {
    let Some(head) = received.first_chunk::<4>() else { return Ok(None) };
    let len = u32::from_be_bytes(*head) as usize;
    if len > MESSAGE_MAX {
        received.clear();
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a message is too long"));
    }
    if received.len() < 4 + len {
        return Ok(None);
    }
    let message = cbor::decode(&received[4..4 + len]).map_err(io::Error::other);
    received.drain(..4 + len);
    message.map(Some)
}

/// Receives the next message from a supervisor.
pub(super) async fn next(stream: &mut UnixStream, received: &mut Vec<u8>) -> io::Result<ToDaemon> {
    loop {
        if let Some(message) = take(received)? {
            return Ok(message);
        }
        if stream.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// A shared path of a task. Its supervisor calls the methods in the task's folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedPathMount {
    pub(crate) id: JobId,
    pub(crate) path: String,
    /// Otherwise the task has a link to it.
    pub(crate) is_mounted: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_taken_whole_and_in_order() {
        let mut received = frame(&ToSupervisor::Stop(5));
        received.extend(frame(&ToSupervisor::StdinEof));
        let last = received.pop().unwrap();
        assert_eq!(take::<ToSupervisor>(&mut received).unwrap(), Some(ToSupervisor::Stop(5)));
        assert_eq!(take::<ToSupervisor>(&mut received).unwrap(), None);
        received.push(last);
        assert_eq!(take::<ToSupervisor>(&mut received).unwrap(), Some(ToSupervisor::StdinEof));
        assert!(received.is_empty());
    }

    #[test]
    fn a_length_from_a_lunatic_is_refused() {
        assert!(take::<ToSupervisor>(&mut vec![0xff; 8]).is_err());
    }
}
