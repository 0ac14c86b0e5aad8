//! What a home and an executor say to each other on a task stream.
//!
//! Each stream has one purpose, which its first message names. [`ToExecutor::Open`] presents a
//! grant with the task, [`ToExecutor::Attach`] resumes a task after a lost connection,
//! [`ToExecutor::View`] reads output only. The others are short questions.
//!
//! Output and input carry byte offsets, so that both resume exactly. The executor confirms with
//! [`ToHome::StdinTaken`] how much input the task has read; the home never has more than
//! [`STDIN_WINDOW`] bytes in flight.

use core::net::IpAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::access::{AccessTo, NoAccess};
use super::array::Batch;
use super::cbor::is_default;
use super::change::TaskChange;
use super::contact::ContactLimit;
use super::gang::Team;
use super::grant::{Grant, Refusal};
use super::id::{GpuUuid, JobId};
use super::machine_need::MachineNeed;
use super::signed::Signed;
use super::task::{Outcome, TaskId, TaskSpec};
use super::time::{Instant, WallTime};

/// Bytes of output or input in one frame.
pub const DATA_MAX: usize = 64 * 1024;

/// Bytes of input in flight. The home keeps them until the task has read them.
pub const STDIN_WINDOW: u64 = 256 * 1024;

/// Which of a task's two outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Output {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Output {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Stdout, Self::Stderr];

    /// Its name, for people and files.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// A byte offset into each of a task's outputs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Offsets {
    /// Of standard output.
    pub stdout: u64,
    /// Of standard error.
    pub stderr: u64,
}

impl Offsets {
    /// The offset into this output.
    pub fn get(&self, output: Output) -> u64 {
        match output {
            Output::Stdout => self.stdout,
            Output::Stderr => self.stderr,
        }
    }

    /// These offsets, but none behind `end`.
    #[must_use]
    pub fn up_to(self, end: Self) -> Self {
        Self { stdout: self.stdout.min(end.stdout), stderr: self.stderr.min(end.stderr) }
    }

    /// The offset into this output, to be changed.
    pub fn of(&mut self, output: Output) -> &mut u64 {
        match output {
            Output::Stdout => &mut self.stdout,
            Output::Stderr => &mut self.stderr,
        }
    }
}

/// The latest part of each output of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Latest {
    /// Only this many of the last lines.
    pub lines: Option<u64>,
    /// Only what was written since this time, or up to a little earlier.
    pub since: Option<WallTime>,
}

impl Latest {
    /// `None` if the whole output is wanted.
    pub fn new(lines: Option<u64>, since: Option<WallTime>) -> Option<Self> {
        (lines.is_some() || since.is_some()).then_some(Self { lines, since })
    }
}

/// Of a batch, only one element is left: those before it have ended, and no further one is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LastElement {
    /// How many elements have ended.
    pub ended: u32,
    /// Where the output of the one that is running starts.
    pub output: Offsets,
}

/// How far a task is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// Bytes written to each output so far.
    pub written: Offsets,
    /// Bytes of input that the task has read.
    pub input_taken: u64,
    /// Set if the task has a batch of which only one element is left.
    pub last_element: Option<LastElement>,
    /// How the task ended, and when. `written` is final then.
    pub ended: Option<(Outcome, WallTime)>,
}

/// A grant and what to run under it.
#[serde_with::apply(Option => #[serde(default, skip_serializing_if = "Option::is_none")])]
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Offer {
    /// What the controller granted.
    pub grant: Signed<Grant>,
    /// The job's owner.
    pub owner: String,
    /// The job's name.
    pub name: String,
    /// Name of the home, for the task's environment.
    pub home_name: String,
    /// What to run.
    pub command: TaskSpec,
    /// Whether output is wanted on this stream, from its beginning.
    pub follow: bool,
    /// See [`Replica::epoch`](super::replica::Replica::epoch).
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// Whether the job was submitted on another node than its home.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_from_elsewhere: bool,
    /// Proves whose job it is then.
    pub mandate: Option<super::mandate::Presented>,
    /// See [`TaskHome::secret`](super::replica::TaskHome::secret).
    #[serde(default, skip_serializing_if = "is_default")]
    pub secret: u64,
    /// Whether to ask with [`ToHome::ConfirmHome`] before the start. So the home knows that nothing
    /// has started if the node is lost before that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub asks: bool,
    /// How often the job has run before.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restarts: u64,
    /// The elements to run, if the job is an array.
    pub batch: Option<Batch>,
    /// The other tasks, if the job runs on several nodes. This one starts only after
    /// [`ToExecutor::HomeConfirmed`] has brought the port for all.
    pub team: Option<Team>,
    /// The CPUs and the memory that are kept for the task. Earlier versions ignore them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub machine: MachineNeed,
    /// How long the task has waited for its GPUs, for the usage that its node records.
    pub waited_ms: Option<u64>,
}

impl Offer {
    /// How long to wait for the home's permission to start, if that is necessary.
    pub fn start_limit(&self) -> Option<ContactLimit> {
        self.command.contact_limit.or_else(|| self.asks.then_some(ContactLimit::OF_OFFER))
    }

    /// The job that users see, if this is a part of it.
    pub fn part_of(&self) -> Option<JobId> {
        let array = self.batch.as_ref().map(|batch| batch.array);
        array.or_else(|| self.team.as_ref().filter(|team| team.rank > 0).map(|team| team.job))
    }
}

/// Home to executor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToExecutor {
    /// First message: connect this stream to a running task. [`ToHome::Accessed`] answers; what
    /// follows are bytes that only the two ends understand.
    Access {
        /// The task.
        task: TaskId,
        /// What the user wants there.
        to: AccessTo,
        /// See [`TaskHome::secret`](super::replica::TaskHome::secret).
        secret: u64,
    },
    /// The outcome is recorded: the executor need not keep it for the home any more.
    Acknowledge,
    /// First message: resume a task that was accepted, or may have been.
    Attach {
        /// The task.
        task: TaskId,
        /// From where its output is wanted; `None`: only how it ends.
        follow: Option<Offsets>,
        /// See [`Replica::epoch`](super::replica::Replica::epoch).
        #[serde(default, skip_serializing_if = "is_default")]
        epoch: u64,
        /// See [`TaskHome::secret`](super::replica::TaskHome::secret).
        #[serde(default, skip_serializing_if = "is_default")]
        secret: u64,
    },
    /// First message: change a running task. [`ToHome::Changed`] or [`ToHome::NoAccess`] answers.
    Change {
        /// The task.
        task: TaskId,
        /// How.
        change: TaskChange,
        /// See [`TaskHome::secret`](super::replica::TaskHome::secret).
        secret: u64,
    },
    /// First message: have the files of these ended tasks been removed?
    Files {
        /// The tasks.
        tasks: Vec<TaskId>,
    },
    /// First message: how busy are the GPUs? [`ToHome::Figures`] answers.
    Figures,
    /// First message: is there a file for this token in the folder, which belongs to the account
    /// that a task of this owner would run as? [`ToHome::Sees`] answers.
    Sees {
        /// An absolute path.
        folder: serde_bytes::ByteBuf,
        /// See `model::files::proof_name`.
        token: u64,
        /// As in an offer: it counts only if the sender's membership names no user.
        owner: String,
    },
    /// The job still belonged to this home after [`ToHome::ConfirmHome`] was sent.
    HomeConfirmed {
        /// As in the question.
        at: Instant,
        /// If the job runs on several nodes: the port that its tasks can use on the first one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        port: Option<u16>,
        /// The address of the first node that all of them can use, if there is one.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<IpAddr>,
    },
    /// First message: lease these GPUs and run this.
    Open(Offer),
    /// The input has ended.
    StdinEof,
    /// End the task: SIGTERM to its process group, SIGKILL after the grace period.
    Stop {
        /// SIGKILL at once.
        now: bool,
    },
    /// First message: output only.
    View {
        /// The task.
        task: TaskId,
        /// Standard output from this offset; `None`: not wanted.
        stdout: Option<u64>,
        /// Standard error from this offset; `None`: not wanted.
        stderr: Option<u64>,
        /// Whether to continue until the task has ended.
        follow: bool,
        /// Send only this many of the last lines of each output, and what is written later.
        /// [`ToHome::TailStart`] answers. Older executors ignore this and send everything.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tail: Option<u64>,
        /// The same for what was written since this time, or up to a little earlier.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since: Option<WallTime>,
        /// Where the wanted output ends, if that is known: a task that runs several elements of an
        /// array has the output of all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<Offsets>,
        /// Only the output of this element of the task's batch, counted from 0, if only the
        /// executor knows where it is. [`ToHome::TailStart`] answers.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        element: Option<u32>,
        /// See [`TaskHome::secret`](super::replica::TaskHome::secret).
        #[serde(default, skip_serializing_if = "is_default")]
        secret: u64,
    },
}

/// Executor to home.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToHome {
    /// The GPUs are leased and the task has started.
    Accepted {
        /// When, for people.
        since: WallTime,
    },
    /// The stream is connected to the task from now on.
    Accessed,
    /// The task is here.
    Attached {
        /// When it started, for people.
        since: WallTime,
        /// Bytes of input that the task has read.
        stdin_taken: u64,
        /// Bytes of input that have arrived here.
        stdin_received: u64,
    },
    /// The supervisor of the task was told of a change.
    Changed,
    /// Does the job still belong to this home? [`ToExecutor::HomeConfirmed`] answers. Sent only for
    /// tasks with a [`ContactLimit`](super::contact::ContactLimit), before they start and while
    /// they run.
    ConfirmHome {
        /// When it was sent, by the executor's clock.
        at: Instant,
        /// The port that this node keeps free for all tasks of the job, if this is the first one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        port: Option<u16>,
        /// If the job runs on several nodes: addresses of the first one that this node can use.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<IpAddr>,
    },
    /// The task has ended, none of its processes is left, and all output wanted was sent.
    Ended {
        /// How.
        outcome: Outcome,
        /// When, for people.
        at: WallTime,
    },
    /// The task has not ended, and all output so far was sent.
    Enough,
    /// The files of these tasks were removed.
    Files {
        /// The tasks, and when and why.
        removed: Vec<(TaskId, String)>,
    },
    /// How busy the GPUs are now.
    Figures(Vec<GpuFigures>),
    /// The answer to [`ToExecutor::Sees`].
    Sees(bool),
    /// Output that is not kept any more: it exceeded the limits of the node, or is damaged.
    Gap {
        /// Of which output.
        output: Output,
        /// First byte that is missing.
        from: u64,
        /// First byte that is not.
        to: u64,
        /// Whether it is missing because it does not match its checksum.
        #[serde(default, skip_serializing_if = "is_default")]
        damaged: bool,
    },
    /// Only one element of the batch is left.
    LastElement(LastElement),
    /// The stream cannot be connected to the task, and why.
    NoAccess(NoAccess),
    /// The GPUs are leased, but the task cannot start before this is done. May come repeatedly.
    Preparing {
        /// What, for the user.
        what: String,
    },
    /// The grant was refused.
    Refused(Refusal),
    /// The output was removed.
    Removed {
        /// When and why.
        why: String,
    },
    /// The task has read this much input, counted from its start.
    StdinTaken(u64),
    /// The output that follows starts here, as `tail` in [`ToExecutor::View`] asked for.
    TailStart(Offsets),
    /// No such task here: it was never accepted, or is long forgotten.
    Unknown,
}

/// How busy a GPU is.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GpuFigures {
    /// The driver's name for it.
    pub uuid: GpuUuid,
    /// Bytes of its memory that are free, if the driver reports it.
    pub memory_free_bytes: Option<u64>,
    /// Utilization in percent.
    pub utilization: Option<u8>,
    /// Processes that use it, and the bytes of its memory that each uses.
    pub processes: Vec<(Option<u32>, Option<u64>)>,
    /// What only users want to know. It is not in reports, which every node has.
    #[serde(default)]
    pub details: GpuDetails,
}

/// Facts about a GPU, as far as its driver reports them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuDetails {
    /// Its PCI address, e.g. `00000000:3B:00.0`.
    pub pci_address: Option<String>,
    /// The nearest NUMA node.
    pub numa_node: Option<u32>,
    /// Number of NVLink connections that are up.
    pub nvlinks: Option<u32>,
    /// Its CUDA compute capability, e.g. `8.0`.
    pub compute_capability: Option<String>,
    /// The version of its driver.
    pub driver_version: Option<String>,
    /// The newest CUDA version that the driver supports, e.g. `13.0`.
    pub cuda_version: Option<String>,
    /// Its temperature in degrees Celsius.
    pub temperature: Option<u32>,
    /// The power that it uses, in watts.
    pub power_watts: Option<u32>,
    /// Memory errors that could not be corrected, since the driver was loaded.
    pub ecc_errors: Option<u64>,
}

/// One frame of either direction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Frame<M> {
    /// A message.
    Control(M),
    /// Bytes of standard input, or of an output.
    Data {
        /// Which; `None` is input.
        output: Option<Output>,
        /// The offset of the first byte.
        offset: u64,
        /// At most [`DATA_MAX`] bytes.
        bytes: Bytes,
    },
}

/// The other side broke the protocol. The stream is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the other side broke the protocol: {0}")]
pub struct ProtocolError(pub &'static str);

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::model::id::{Attempt, Incarnation, OrderKey, Term};
    use crate::model::signed::Key;

    /// The second attempt of a job without needs.
    pub(crate) fn offer() -> Offer {
        let key = Key::from_seed(&[1; 32]);
        let grant = Grant {
            term: Term(1),
            job: JobId::from_bits(7),
            attempt: Attempt(2),
            home: key.id(),
            node: key.id(),
            node_name: String::new(),
            incarnation: Incarnation(1),
            gpus: Vec::new(),
            key: OrderKey::default(),
            ttl_ms: 1_000,
            share_bytes: None,
        };
        Offer {
            grant: key.sign(grant),
            owner: "ada".into(),
            name: String::new(),
            home_name: String::new(),
            command: TaskSpec::default(),
            follow: false,
            epoch: 0,
            is_from_elsewhere: false,
            mandate: None,
            secret: 0,
            asks: false,
            restarts: 0,
            waited_ms: None,
            batch: None,
            team: None,
            machine: MachineNeed::default(),
        }
    }
}
