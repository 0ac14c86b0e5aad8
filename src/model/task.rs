//! Commands, attempts, tasks and their outcomes.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::model::array::ElementEnd;
use crate::model::cbor::{encode, is_default};
use crate::model::contact::ContactLimit;
use crate::model::data::JobData;
use crate::model::exit_status::ExitStatus;
use crate::model::files::{FileHash, JobFiles};
use crate::model::id::{Attempt, JobId, SpecHash};
use crate::model::memory_size;
use crate::model::results::Carried;
use crate::model::sharing::CommandId;
use crate::model::time::Duration;

/// What a task runs. Arguments and variables are bytes that are never parsed or quoted again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskSpec {
    /// The program and its arguments. Never empty, no NUL bytes.
    pub args: Vec<serde_bytes::ByteBuf>,
    /// Variables that are added to a clean environment. No `=` or NUL in names.
    pub env: Vec<(serde_bytes::ByteBuf, serde_bytes::ByteBuf)>,
    /// The working directory on the executor. If `None`, the attempt gets its own directory.
    pub chdir: Option<serde_bytes::ByteBuf>,
    /// Whether the user's standard input is forwarded; otherwise it is empty.
    pub stdin: bool,
    /// Whether the command gets a terminal. Its input is then made of the frames that
    /// [`ToTask`](crate::model::access::ToTask) describes, which begin with the terminal's size.
    #[serde(default, skip_serializing_if = "is_default")]
    pub terminal: bool,
    /// Whether its user watches it. To end it, programs that handle only SIGINT then get that, as
    /// by Ctrl-C in a terminal. Executors of earlier versions ignore this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub watched: bool,
    /// How long it may run. Executors of earlier versions ignore this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit: Option<TimeLimit>,
    /// Ends the task when it has lost contact with its home, so that the job can start again on
    /// another node. Executors of earlier versions ignore this, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact_limit: Option<ContactLimit>,
    /// The files that it needs. It starts in a copy of them. Homes offer it only to executors whose
    /// report says that they take files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<JobFiles>,
    /// Folders that it only reads. A job with them also has files. Homes offer it only to executors
    /// whose report says that they take data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<JobData>,
    /// Results of the attempt before. They replace files of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carried: Option<Carried>,
    /// The file that lists the Python packages that it needs, relative to its working directory:
    /// `uv.lock`, a script with inline metadata, or a list of requirements. Homes offer it only to
    /// executors that install them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packages: Option<serde_bytes::ByteBuf>,
    /// Names a manifest with only the program `uv`, which installs them. Nodes that have none get
    /// this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installer: Option<FileHash>,
    /// The container that it runs in. Homes offer it only to executors that install images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Image>,
}

impl TaskSpec {
    /// Whether its batches may be long. Each walks the whole project several times, but with a time
    /// limit, the controller counts on their early end.
    pub(crate) const fn has_long_batches(&self) -> bool {
        self.files.is_some() && self.time_limit.is_none()
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        let variables = self.env.iter().map(|(name, value)| name.len() + value.len());
        self.args.iter().map(|arg| arg.len()).chain(variables).sum()
    }

    /// The manifests that its node gets from its home, besides those of its files.
    pub fn shared_manifests(&self) -> impl Iterator<Item = FileHash> {
        let data = self.data.iter().filter(|data| data.address.is_none());
        data.map(|data| data.manifest).chain(self.installer)
    }

    /// The folders that a node must have to run it: the one to start in, and those with its data.
    pub(crate) fn node_folders(&self) -> impl Iterator<Item = &[u8]> {
        let data = self.data.iter().filter_map(JobData::node_folder).map(str::as_bytes);
        self.chdir.iter().map(|chdir| chdir.as_slice()).chain(data)
    }

    /// Whether something has to be installed before it starts.
    pub fn needs_installation(&self) -> bool {
        self.packages.is_some() || self.image.is_some()
    }
}

/// The data with this path is the image of a job, as an OCI layout: only its user has it. The name
/// begins like those of files that never travel.
pub const IMAGE_FOLDER: &str = ".gpuvine-image/image";

/// The image of a container.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Image {
    /// Its name, as for `docker run`.
    pub name: String,
    /// Size of `/dev/shm` in bytes, if it is not the default of the container engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm_bytes: Option<u64>,
}

/// How long a task may run, counted from the start of its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeLimit {
    /// Seconds until it gets SIGTERM, and SIGKILL after the grace period.
    pub secs: u64,
    /// A signal before that, so that it can save its work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<Warning>,
}

/// A signal that a task gets before its time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Warning {
    /// The signal's number on Linux.
    pub signal: i32,
    /// Seconds between the signal and the time limit.
    pub before_secs: u64,
    /// Whether only the command itself gets it, not the other processes of its group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub command_only: bool,
}

/// A [`TaskSpec`] with its hash. Cheap to clone. Records contain only the hash, because a spec may
/// take 2 MiB; the store keeps each spec once.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SharedSpec {
    hash: SpecHash,
    #[serde(skip)]
    spec: Arc<TaskSpec>,
    /// Read once, because the core asks for it with each request.
    #[serde(skip)]
    grace_secs: Option<u32>,
    #[serde(skip)]
    pub(crate) is_replica: bool,
    /// Whether only a node can tell if it would start the task.
    #[serde(skip)]
    pub(crate) needs_preflight: bool,
    #[serde(skip)]
    pub(crate) measured_command: Option<CommandId>,
}

impl SharedSpec {
    /// A spec that was stored under this hash. A newer version may encode it differently.
    pub fn stored(hash: SpecHash, spec: TaskSpec) -> Self {
        let options = spec.options();
        let is_replica = options.serves.is_some();
        let needs_preflight =
            is_replica || options.calls.is_some() || spec.node_folders().next().is_some();
        Self {
            hash,
            grace_secs: spec.grace_secs(),
            is_replica,
            needs_preflight,
            measured_command: options.measured_command,
            spec: Arc::new(spec),
        }
    }

    /// Set if the task is preemptible: the seconds that it has to save its work.
    #[doc(hidden)]
    pub const fn grace_secs(&self) -> Option<u32> {
        self.grace_secs
    }

    /// The name of the spec.
    pub const fn hash(&self) -> SpecHash {
        self.hash
    }
}

impl From<TaskSpec> for SharedSpec {
    fn from(spec: TaskSpec) -> Self {
        Self::stored(SpecHash(Sha256::digest(encode(&spec)).into()), spec)
    }
}

impl Deref for SharedSpec {
    type Target = TaskSpec;

    fn deref(&self) -> &TaskSpec {
        &self.spec
    }
}

/// One try to run a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    /// The job.
    pub job: JobId,
    /// The number of the attempt.
    pub attempt: Attempt,
}

impl AttemptId {
    /// The job's next attempt.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { job: self.job, attempt: self.attempt.next() }
    }

    /// The task of this attempt with this rank.
    pub const fn task(self, rank: u32) -> TaskId {
        TaskId { job: self.job, attempt: self.attempt, rank }
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.job, self.attempt)
    }
}

/// One process group on one node, part of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TaskId {
    /// The job.
    pub job: JobId,
    /// The number of the attempt.
    pub attempt: Attempt,
    /// The task's number within the attempt, from 0. Always 0 today: an attempt has one task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rank: u32,
}

impl TaskId {
    /// The attempt that the task is part of.
    pub const fn attempt_id(self) -> AttemptId {
        AttemptId { job: self.job, attempt: self.attempt }
    }
}

/// `JOB.ATTEMPT` for the first task of an attempt, `JOB.ATTEMPT.RANK` for the others.
impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.attempt_id().fmt(f)?;
        if self.rank > 0 { write!(f, ".{}", self.rank) } else { Ok(()) }
    }
}

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Outcome {
    /// Elements of an array have ended. Only tasks with a [`Batch`](crate::model::array::Batch) end
    /// like this, so earlier versions never see it.
    Batch {
        /// How, in their order. The remaining elements of the batch were not started.
        ended: Vec<ElementEnd>,
    },
    /// The command exited with this code.
    Exited {
        /// 0 to 255.
        code: i32,
    },
    /// A signal killed the command.
    Signaled {
        /// The signal number.
        signal: i32,
    },
    /// The task failed for another reason.
    Failed {
        /// Why, for the user.
        why: String,
        /// The time limit in seconds, if the task was ended because it reached it. Not a variant,
        /// because earlier versions cannot read variants that they do not know.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        time_limit_secs: Option<u64>,
        /// Whose problem it is, if the command has not begun because what it needs could not be
        /// installed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unprepared: Option<Unprepared>,
        /// Whether it was killed because it used more memory than it had asked for.
        #[serde(default, skip_serializing_if = "is_default")]
        out_of_memory: bool,
        /// Whether one of its GPUs has failed. The command may be right, so the job starts again
        /// as after the loss of a node.
        #[serde(default, skip_serializing_if = "is_default")]
        gpu_lost: bool,
        /// Whether its user had it ended, so that the job starts again.
        #[serde(default, skip_serializing_if = "is_default")]
        requeued: bool,
    },
    /// The outcome is unknown, because the supervisor or the machine died.
    Lost {
        /// Why, for the user.
        why: String,
    },
}

/// Why a command has not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unprepared {
    /// Its node has a problem. Another one may succeed.
    Node,
    /// It would fail on every node.
    Request,
}

impl Outcome {
    /// The outcome of a task that was ended because it reached its time limit.
    pub fn time_limit_reached(secs: u64) -> Self {
        let limit = humantime::format_duration(Duration::from_secs(secs));
        Self::failed(format!("time limit of {limit} reached")).after_limit(secs)
    }

    /// The outcome of a task that has failed for this reason.
    pub const fn failed(why: String) -> Self {
        Self::Failed {
            why,
            time_limit_secs: None,
            unprepared: None,
            out_of_memory: false,
            gpu_lost: false,
            requeued: false,
        }
    }

    /// The outcome of a task whose GPU has failed.
    pub const fn gpu_lost(why: String) -> Self {
        let mut outcome = Self::failed(why);
        if let Self::Failed { gpu_lost, .. } = &mut outcome {
            *gpu_lost = true;
        }
        outcome
    }

    /// The outcome of a task that was ended so that its job starts again.
    #[doc(hidden)]
    pub fn requeued() -> Self {
        Self::gave_way("requeued".into())
    }

    /// Whether its job starts again without using a retry.
    pub(crate) const fn is_requeued(&self) -> bool {
        matches!(self, Self::Failed { requeued: true, .. })
    }

    /// The same for the task, or the last element of its batch.
    #[cfg(feature = "daemon")]
    pub(crate) fn has_requeue(&self) -> bool {
        match self {
            Self::Batch { ended } => {
                ended.last().is_some_and(|it| it.status == ExitStatus::Requeued)
            }
            _ => self.is_requeued(),
        }
    }

    /// The outcome of a preemptible task that was ended for this reason.
    pub(crate) fn gave_way(why: String) -> Self {
        let mut outcome = Self::failed(why);
        if let Self::Failed { requeued, .. } = &mut outcome {
            *requeued = true;
        }
        outcome
    }

    /// The same, for a task that was ended because it reached a limit of so many seconds.
    #[must_use]
    pub fn after_limit(mut self, secs: u64) -> Self {
        if let Self::Failed { time_limit_secs, .. } = &mut self {
            *time_limit_secs = Some(secs);
        }
        self
    }

    /// The outcome of a task whose command has not begun.
    pub const fn unprepared(why: String, unprepared: Unprepared) -> Self {
        let mut outcome = Self::failed(why);
        if let Self::Failed { unprepared: whose, .. } = &mut outcome {
            *whose = Some(unprepared);
        }
        outcome
    }

    /// The outcome of a task that was killed because it used more memory than this.
    pub fn out_of_memory(bytes: u64) -> Self {
        Self::failed(format!("used more than its {} of memory", memory_size::text(bytes)))
            .without_memory()
    }

    /// The same failure, caused by the task's limit of memory.
    pub(crate) fn without_memory(mut self) -> Self {
        if let Self::Failed { out_of_memory, .. } = &mut self {
            *out_of_memory = true;
        }
        self
    }

    /// Why the command has not begun, if another node may succeed.
    pub fn node_problem(&self) -> Option<&str> {
        match self {
            Self::Failed { why, unprepared: Some(Unprepared::Node), .. } => Some(why),
            _ => None,
        }
    }

    /// Whether nobody knows how the task ended.
    pub const fn is_lost(&self) -> bool {
        matches!(self, Self::Lost { .. })
    }

    /// The outcome of a task that a shutdown has ended, however its command has exited.
    #[cfg(feature = "daemon")]
    pub(crate) fn shut_down(why: &str, is_preemptible: bool) -> Self {
        match is_preemptible {
            true => Self::gave_way("preempted by a shutdown".into()),
            false => Self::Lost { why: why.into() },
        }
    }

    /// The outcome of a task whose files are not safe. A command that has failed keeps its own.
    #[cfg(feature = "daemon")]
    pub(crate) fn failed_instead(mut self, why: &str) -> Self {
        let failed = Self::failed(super::text::printable(why));
        match &mut self {
            Self::Exited { code: 0 } => return failed,
            Self::Batch { ended } => {
                for element in ended.iter_mut().filter(|element| element.status.exit_code() == 0) {
                    element.status = ExitStatus::from(&failed);
                }
            }
            _ => {}
        }
        self
    }

    /// Whether the node is the reason, and not the command.
    pub const fn is_fault_of_node(&self) -> bool {
        self.is_lost() || matches!(self, Self::Failed { gpu_lost: true, .. })
    }

    /// Whether the command has failed by itself.
    pub const fn is_failure_of_command(&self) -> bool {
        matches!(self, Self::Signaled { .. } | Self::Exited { code: 1.. })
    }

    /// The exit code as a shell shows it: the command's own, or 128 + signal. 124 if the task has
    /// reached its time limit, as with `timeout`. 125 if what it needs could not be installed, as
    /// with `docker run`. 137 if it has used too much memory: that kills it with SIGKILL. 1 if it
    /// failed otherwise or was lost. If the command cannot be executed, the supervisor reports 126
    /// or 127 as `Exited`.
    pub fn exit_code(&self) -> i32 {
        ExitStatus::from(self).exit_code()
    }
}

impl From<&Outcome> for ExitStatus {
    fn from(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Batch { ended } => {
                let codes = ended.iter().map(|element| element.status.exit_code());
                Self::Code(codes.max().unwrap_or(0))
            }
            Outcome::Exited { code } => Self::Code(*code),
            Outcome::Signaled { signal } => Self::Signal(*signal),
            Outcome::Failed { time_limit_secs: Some(_), .. } => Self::TimeLimit,
            Outcome::Failed { requeued: true, .. } => Self::Requeued,
            Outcome::Failed { unprepared: Some(_), .. } => Self::Code(125),
            Outcome::Failed { out_of_memory: true, .. } => Self::Signal(9),
            Outcome::Failed { .. } => Self::Code(1),
            Outcome::Lost { .. } => Self::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Earlier versions know only the first task of an attempt.
    #[test]
    fn the_first_task_of_an_attempt_is_written_like_the_attempt() {
        let attempt = AttemptId { job: JobId::from_bits(7), attempt: Attempt(2) };
        let json = serde_json::to_string(&attempt).unwrap();
        assert_eq!(serde_json::to_string(&attempt.task(0)).unwrap(), json);
        assert_eq!(serde_json::from_str::<TaskId>(&json).unwrap(), attempt.task(0));
        assert_eq!(attempt.task(0).to_string(), attempt.to_string());
        assert_eq!(attempt.task(3).to_string(), "000000000007.2.3");
    }

    /// A spec is stored under the hash of its encoding, which therefore must not change.
    #[test]
    fn a_spec_without_a_time_limit_is_written_as_before() {
        let fields = ["args", "env", "chdir", "stdin"];
        let value = ciborium::Value::serialized(&TaskSpec::default()).unwrap();
        let written = value.as_map().unwrap().iter().map(|(name, _)| name.as_text().unwrap());
        assert!(written.eq(fields));
    }

    /// Homes of earlier versions know neither the fields nor the exit codes 124 and 125.
    #[test]
    fn earlier_versions_read_why_a_task_has_failed() {
        #[derive(Debug, PartialEq, Deserialize)]
        #[serde(rename_all = "snake_case", tag = "kind")]
        enum Earlier {
            Failed { why: String },
        }
        let outcome = Outcome::time_limit_reached(12 * 3600);
        assert_eq!(outcome.exit_code(), 124);
        let read: Earlier = crate::model::cbor::decode(&encode(&outcome)).unwrap();
        assert_eq!(read, Earlier::Failed { why: "time limit of 12h reached".into() });
        let outcome = Outcome::unprepared("no network".into(), Unprepared::Node);
        assert_eq!(outcome.exit_code(), 125);
        let read: Earlier = crate::model::cbor::decode(&encode(&outcome)).unwrap();
        assert_eq!(read, Earlier::Failed { why: "no network".into() });
        let outcome = Outcome::out_of_memory(32 << 30);
        assert_eq!(outcome.exit_code(), 137);
        let read: Earlier = crate::model::cbor::decode(&encode(&outcome)).unwrap();
        assert_eq!(read, Earlier::Failed { why: "used more than its 32G of memory".into() });
        let outcome = Outcome::gpu_lost("GPU 3 was lost".into());
        assert_eq!(outcome.exit_code(), 1);
        let read: Earlier = crate::model::cbor::decode(&encode(&outcome)).unwrap();
        assert_eq!(read, Earlier::Failed { why: "GPU 3 was lost".into() });
    }
}
