//! The life of a job at its home node.
//!
//! The home asks the controller for GPUs until it gets a grant, offers the grant to the node until
//! the node answers, and follows the task until it ends. There must never be two living attempts.
//! If an offer was sent but no answer came, the task may be running. The home then returns to that
//! same node ([`Effect::Attach`]) for as long as it takes, and asks for other GPUs only if the node
//! says that it does not know the task.
//!
//! In: user requests, and answers of the controller and the nodes. Out: requests, offers, records.
//!
//! Always true: a job has one attempt at a time; an ended job never changes again, except for its
//! notifications; an outcome is acknowledged only after its record is stored.

mod array;
pub(crate) mod departure;
mod directory;
mod gang;
mod giving_way;
pub mod input;
mod machine;
mod notify;
pub mod register;
pub mod replicas;
mod service;
pub mod stream;
#[cfg(test)]
mod tests;

pub use self::array::ArrayProgress;
pub use self::gang::GangProgress;
#[cfg(feature = "daemon")]
pub(crate) use self::gang::task_of_rank;
pub(crate) use self::machine::Exclusion;
pub use self::machine::{Effect, Input, Jobs, UNENDED_MAX};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sha2::{Digest as _, Sha256};

use crate::model::array::{Array, Batch};
use crate::model::cbor::is_default;
use crate::model::change::REQUEUES_MAX;
use crate::model::command_line::{CommandLine, Details};
use crate::model::exit_status::ExitStatus;
use crate::model::gang::Gang;
use crate::model::grant::Grant;
use crate::model::id::{Attempt, GpuUuid, JobId, NodeId, OrderKey};
use crate::model::mandate::{Mandate, Submitter};
use crate::model::notify::Notify;
use crate::model::replica::{Ballot, Holders};
use crate::model::request::{Best, Need, WaitReason};
use crate::model::signed::Signed;
use crate::model::task::{AttemptId, Outcome, SharedSpec, TaskId};
use crate::model::time::WallTime;

/// A job as submitted: whose it is, and what it needs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobSpec {
    /// The job's id, chosen by its home.
    pub id: JobId,
    /// Who owns it.
    pub owner: String,
    /// Whether the owner is a user of the mesh: the one that its first home's membership names.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_mesh: bool,
    /// What the user calls it: `--name`, or the program's name.
    pub name: String,
    /// The resources it needs.
    pub need: Need,
    /// What to run. `None` after the job has ended, because it may contain secrets.
    #[serde(default)]
    pub task: Option<SharedSpec>,
    /// The working directory that the user chose, for display.
    #[serde(rename = "command", with = "directory")]
    pub directory: Option<ByteBuf>,
    /// How it was submitted, for display.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command_line: Option<Box<CommandLine>>,
    /// When it was submitted, in wall-clock time.
    pub submitted: WallTime,
    /// Whether it outlives the command that submitted it. It then keeps waiting when its home is
    /// restarted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detached: bool,
    /// Jobs with a higher priority come first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i8,
    /// The node that submitted it, if it has holders: it is detached, or has lasted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<NodeId>,
    /// See [`Replica::secret`](crate::model::replica::Replica::secret).
    #[serde(default, skip_serializing_if = "is_default")]
    pub secret: u64,
    /// When it may start.
    #[serde(default, skip_serializing_if = "StartOptions::is_none")]
    pub start: StartOptions,
    /// Its elements, if it is an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<Array>,
    /// The elements that this job runs for an array of the same home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<Batch>,
    /// Set if it runs on several nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang: Option<Gang>,
    /// Where its user wants to hear of it, and what was sent there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub notify: Option<Box<Notify>>,
}

impl JobSpec {
    /// The options and the state that have no field here.
    pub(crate) fn details(&self) -> &Details {
        Details::of(self.command_line.as_deref())
    }

    fn details_mut(&mut self) -> &mut Details {
        &mut self.command_line.get_or_insert_default().details
    }

    pub(crate) fn set_temporary_nodes(&mut self, nodes: Vec<NodeId>) {
        if self.details().temporary_nodes != nodes {
            self.details_mut().temporary_nodes = nodes;
        }
    }

    /// The command line of a batch of this array, which has nothing but the requirements.
    fn only_requirements(&self) -> Option<Box<CommandLine>> {
        let requirements = self.details().all_requirements();
        let details = Details { requirements, ..Details::default() };
        (!is_default(&requirements))
            .then(|| CommandLine { details, ..CommandLine::default() }.into())
    }

    /// Whether its user allows that it runs more than once.
    pub fn may_restart(&self) -> bool {
        self.start.retries > 0
            || self.leaves_lost_nodes()
            || self.is_preemptible()
            || self.measures_share()
    }

    /// Where it was submitted, if it can get another home.
    pub(crate) fn submitter(&self) -> Option<Submitter> {
        self.origin.map(|node| Submitter::new(node, self.in_mesh))
    }

    /// See [`Submitter::account_on`]. A job without an origin was submitted on its `home`.
    pub(crate) fn account_on(&self, home: NodeId) -> Option<NodeId> {
        Submitter::new(self.origin.unwrap_or(home), self.in_mesh).account_on()
    }

    /// Whether it starts again after its node, or one of them, was lost.
    pub(crate) fn leaves_lost_nodes(&self) -> bool {
        match &self.gang {
            // Its tasks always have a limit, so that none of them runs alone for ever.
            Some(gang) => gang.leaves_lost_nodes,
            None => self.task.as_ref().is_some_and(|task| task.contact_limit.is_some()),
        }
    }

    /// How often the job, or an element of it, starts again after it has ended like this.
    fn restarts_after(&self, status: ExitStatus) -> usize {
        match status {
            // It would reach its time limit again.
            ExitStatus::SUCCESS | ExitStatus::TimeLimit => 0,
            ExitStatus::Lost if !self.leaves_lost_nodes() => 0,
            ExitStatus::Lost if self.details().temporary_nodes.is_empty() => LOSSES_MAX,
            // A temporary node goes without any fault of the job.
            ExitStatus::Lost => REQUEUES_MAX,
            ExitStatus::Requeued if self.is_preemptible() => usize::MAX,
            ExitStatus::Requeued if self.detached || self.measures_share() => REQUEUES_MAX,
            ExitStatus::Requeued => 0,
            ExitStatus::Code(code) if self.details().no_retry_on.map(i32::from) == Some(code) => 0,
            ExitStatus::Code(_) | ExitStatus::Signal(_) => self.start.retries as usize,
        }
    }

    /// See [`TaskHome::secret`](crate::model::replica::TaskHome::secret). Derived, so that an
    /// executor cannot change the job's record.
    pub fn task_secret(&self) -> u64 {
        let hash = Sha256::digest(self.secret.to_le_bytes());
        let hash = hash.first_chunk().map_or(0, |start| u64::from_le_bytes(*start));
        if self.secret == 0 { 0 } else { hash }
    }
}

/// When a job may start. Checked until the job has a place in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StartOptions {
    /// Not before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin: Option<WallTime>,
    /// Only after these jobs, without those that have ended as expected. At most [`AFTER_MAX`].
    /// Emptied if the job is rejected because one of them has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<After>,
    /// How often it is started again after it has failed. At most [`RETRIES_MAX`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: u32,
    /// Whether it is held from the beginning. Afterwards, [`JobRecord::held`] says so.
    #[serde(skip)]
    pub held: bool,
}

/// The highest [`StartOptions::retries`].
pub const RETRIES_MAX: u32 = 20;

/// How often a job is started again after its node was lost. A job may be the reason why its nodes
/// crash.
pub const LOSSES_MAX: usize = 10;

/// Most jobs that one job can wait for.
pub const AFTER_MAX: usize = 64;

/// Another job of the same home that has to end first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct After {
    /// The job.
    pub job: JobId,
    /// How it has to end. Otherwise the job that waits for it never starts.
    pub end: ExpectedEnd,
}

/// How a job has to end so that another one can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpectedEnd {
    /// In any way.
    Any,
    /// Not with success, and not because it was cancelled or not needed.
    Failure,
    /// With exit code 0.
    Success,
}

impl ExpectedEnd {
    /// Whether a job that has ended like this lets the other one start.
    pub fn includes(self, success: bool) -> bool {
        match self {
            Self::Any => true,
            Self::Failure => !success,
            Self::Success => success,
        }
    }

    /// The same for a job that may have been called off.
    fn is_met(self, success: bool, called_off: bool) -> bool {
        self.includes(success) && !(called_off && self == Self::Failure)
    }

    /// The same for the record of an ended job.
    fn is_met_by(self, ended: &JobRecord) -> bool {
        self.is_met(ended.has_succeeded(), ended.was_called_off())
    }
}

impl StartOptions {
    /// Whether it may start at once, and only once.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// A job as stored by its home.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobRecord {
    /// What was submitted.
    pub spec: JobSpec,
    /// The latest attempt.
    #[serde(rename = "task")]
    pub attempt: AttemptId,
    /// Its place in the queue, once a controller has assigned one.
    pub key: Option<OrderKey>,
    /// The job's state.
    pub state: JobState,
    /// Whether the user cancelled it. It is then never started again, and a running task is
    /// stopped.
    pub cancelled: bool,
    /// Whether the record may be out of date because the machine lost power.
    #[serde(default)]
    pub outdated: bool,
    /// See [`Replica::epoch`](crate::model::replica::Replica::epoch).
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// The nodes that store this record, if not only its home does.
    #[serde(default, skip_serializing_if = "Holders::is_empty")]
    pub holders: Holders,
    /// Whether its user holds it: while it waits, it is not started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// The attempts that ran before the latest one, the first one first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<EarlierAttempt>,
    /// How far it is, if it is an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<ArrayProgress>>,
    /// How far it is, if it runs on several nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang: Option<Box<GangProgress>>,
    /// Lets other homes run it for its owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mandate: Option<Signed<Mandate>>,
    /// Set if this is the submitter's copy of a record of another home: the write that it shows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<Ballot>,
}

/// An attempt after which the job was started again.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EarlierAttempt {
    /// Its number.
    pub attempt: Attempt,
    /// Where it ran.
    pub place: Place,
    /// The nodes of the tasks after the first one, if it ran on several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<NodeId>,
    /// The one of these places that `outcome` is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_on: Option<Place>,
    /// When its task was started, in wall-clock time, if that is known.
    pub started: Option<WallTime>,
    /// How it ended.
    pub outcome: Outcome,
    /// When it ended, in wall-clock time.
    pub at: WallTime,
}

impl EarlierAttempt {
    /// Where it failed.
    pub fn failed_on(&self) -> &Place {
        self.failed_on.as_ref().unwrap_or(&self.place)
    }

    /// The same for the task with this rank.
    fn of_rank(&self, rank: u32) -> Option<Self> {
        let node = *self.others.get((rank as usize).checked_sub(1)?)?;
        let place = Place { node, name: String::new(), gpus: Vec::new() };
        let failed_on = Some(self.failed_on().clone());
        let outcome = self.outcome.clone();
        Some(Self { place, others: Vec::new(), failed_on, outcome, ..*self })
    }
}

impl JobRecord {
    /// The task of the latest attempt. An attempt has only one today.
    pub fn task(&self) -> TaskId {
        self.attempt.task(0)
    }

    /// Number of attempts since the last one that ran, including the present one.
    pub fn tries(&self) -> u64 {
        self.attempt.attempt.0 - self.earlier.last().map_or(0, |earlier| earlier.attempt.0)
    }

    /// How often the job, or the elements of this batch, have run before.
    pub fn restarts(&self) -> u64 {
        self.spec.batch.as_ref().map_or(self.earlier.len() as u64, |batch| batch.tries.all())
    }

    /// Whether the job has ended with success.
    pub fn has_succeeded(&self) -> bool {
        let success = Outcome::Exited { code: 0 };
        let ended = matches!(&self.state, JobState::Ended { outcome, .. } if *outcome == success);
        ended && !self.cancelled
    }

    /// Whether the job has ended with neither a success nor a failure: it was cancelled, or never
    /// started because of another job that had not failed either.
    pub(crate) fn was_called_off(&self) -> bool {
        let only_cancelled =
            |it: &ArrayProgress| it.cancelled > 0 && it.failed == 0 && it.rejection.is_none();
        match &self.state {
            JobState::Rejected { why: Rejection::Cancelled, .. } => true,
            JobState::Rejected { .. } => self.cancelled || !self.spec.start.after.is_empty(),
            JobState::Ended { .. } => {
                self.cancelled || self.progress.as_deref().is_some_and(only_cancelled)
            }
            _ => false,
        }
    }
}

/// The state of a job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum JobState {
    /// The job has ended and no process of it is left.
    Ended {
        /// How it ended.
        outcome: Outcome,
        /// Where its task ran and its output is; `None` if it never ran.
        place: Option<Place>,
        /// When its task was started, in wall-clock time; `None` if it never was, or in old
        /// records.
        #[serde(default)]
        started: Option<WallTime>,
        /// When it ended, in wall-clock time.
        at: WallTime,
    },
    /// The job never ran: it was impossible, refused or cancelled.
    Rejected {
        /// Why.
        why: Rejection,
        /// When, in wall-clock time.
        at: WallTime,
    },
    /// Its task is running.
    Running {
        /// Where.
        place: Place,
        /// Since when, in wall-clock time.
        since: WallTime,
        /// Whether the stream to the node is open. If not, the home keeps trying to reopen it.
        connected: bool,
    },
    /// A grant was received and is being offered to its node.
    Starting {
        /// The grant.
        grant: Grant,
    },
    /// The job is waiting for GPUs.
    Waiting {
        /// Why.
        reason: WaitReason,
    },
}

impl JobState {
    /// Whether the job has ended, so that it cannot change any more.
    pub fn is_ended(&self) -> bool {
        self.ended_at().is_some()
    }

    /// When the job has ended.
    pub fn ended_at(&self) -> Option<WallTime> {
        match self {
            Self::Ended { at, .. } | Self::Rejected { at, .. } => Some(*at),
            _ => None,
        }
    }
}

/// Why a waiting job may not start yet. Not a [`WaitReason`], because earlier versions could not
/// read the records of such jobs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Blocked {
    /// This job has to end first.
    After(JobId),
    /// Its user holds it.
    Held,
    /// Its user chose a later time.
    NotBefore(WallTime),
    /// It got GPUs, but most nodes that have its record did not answer. Others need the GPUs more.
    NotStored,
}

/// Where a task runs or ran.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Place {
    /// The node.
    pub node: NodeId,
    /// Its name when the job was placed there; empty in old records.
    #[serde(default)]
    pub name: String,
    /// The GPUs.
    pub gpus: Vec<GpuUuid>,
}

impl Place {
    /// The place that a grant assigns.
    pub(super) fn of(grant: &Grant) -> Self {
        let gpus = grant.gpus.iter().map(|(gpu, _)| gpu.clone()).collect();
        Self { node: grant.node, name: grant.node_name.clone(), gpus }
    }
}

/// Why a job never ran.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Rejection {
    /// Its user cancelled it.
    Cancelled,
    /// No node could ever fulfil its need.
    Infeasible {
        /// The closest match.
        best: Best,
    },
    /// The membership of its home does not allow it to submit jobs.
    MayNotSubmit,
    /// Its working directory is missing on every node that could fulfil its need.
    NoDirectory {
        /// The nodes that lack the directory.
        nodes: Vec<NodeId>,
    },
    /// Its home was restarted before it was started.
    NotStarted,
    /// A node refused it, and every other node would refuse it too.
    Refused {
        /// The reason, for the user.
        why: String,
    },
    /// It was given up after too many attempts that could not be started.
    TooManyAttempts {
        /// The number of attempts.
        attempts: u64,
        /// Why the last one failed, for the user; `None` if it did not reach a node.
        why: Option<String>,
    },
}
