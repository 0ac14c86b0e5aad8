//! Requests from the rest of the daemon to the event loop, in one bounded queue.
//!
//! Senders wait when the queue is full. The event loop never waits for them, so this cannot
//! deadlock.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::{mpsc, oneshot, watch};

use super::home::attachment::{Attachment, UserInput};
use super::home::sharing::Sharing;
use super::watch::node_counts::NodeCounts;
use crate::api::ApiError;
use crate::api::admin::MemberStatus;
use crate::auth::Expulsion;
use crate::core::executor::ledger::{self, Trace};
use crate::core::jobs::{self, StartOptions};
use crate::core::node::Input;
use crate::core::node::snapshot::{ElementsWithOutput, JobSnapshot, OutputSearch, Snapshot};
use crate::core::policy::Realm;
use crate::core::scheduler::controller::prediction::{Prediction, Proposal};
use crate::core::service;
use crate::model::array::Array;
use crate::model::command_line::CommandLine;
use crate::model::files::FileHash;
use crate::model::gang::Gang;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{Attempt, GpuUuid, JobId, NodeId};
use crate::model::notify::Notify;
use crate::model::pipeline::Whereabouts;
use crate::model::replica::TaskHome;
use crate::model::report::Report;
use crate::model::request::Need;
use crate::model::results::Carried;
use crate::model::results::FilesNote;
use crate::model::signed::Signed;
use crate::model::task::{SharedSpec, TaskId, TaskSpec};
use crate::runtime::ForeignProcess;

/// Size of the queue.
pub(crate) const INBOX_MAX: usize = 1024;

/// A request to the event loop.
#[derive(Debug)]
pub(crate) enum Request {
    Lasting(Lasting),
    Servers(AboutServers),
    Service(service::Input),
    /// The newest major version of CUDA that tasks can use.
    CudaMax(Option<u8>),
    /// Whether the driver limits the GPU memory of tasks.
    EnforcesShares(bool),
    RunReading(ledger::RunReading),
    /// Where the results of a job are, if this node has the record of its end.
    Locate(JobId, oneshot::Sender<Option<Whereabouts>>),
    /// This home's unended jobs that have a plan.
    Planned(oneshot::Sender<Vec<Planned>>),
    /// Whether a job waits for another one that cannot start.
    IsStalled(JobId, oneshot::Sender<bool>),
    /// A process that already uses GPUs of this node becomes a job.
    Adopt {
        adoption: Box<Adoption>,
        reply: oneshot::Sender<Result<Found, ApiError>>,
    },
    /// The results of a task that its next attempt gets. `None` if it does not run any more.
    Carrying {
        task: TaskId,
        reply: oneshot::Sender<Option<Carrying>>,
    },
    /// The last results of the attempt with this first task cannot be stored.
    NotCarried(TaskId),
    /// This node has the output and the files of a task that has ended on a temporary node.
    Moved(TaskId),
    Note(JobId, FilesNote),
    /// The copy of a task's inputs, if that node runs the task.
    CopiedInputs(TaskId, NodeId, oneshot::Sender<Option<FileHash>>),
    /// What the next attempt of a job starts with. `None` unless that can be changed at present.
    Starts {
        job: JobId,
        reply: oneshot::Sender<Option<Starts>>,
    },
    /// The home of a job, if it can give edits to the job's later attempts.
    KeeperOfEdits {
        job: JobId,
        reply: oneshot::Sender<Option<NodeId>>,
    },
    /// Get the results of a running task now, if the job may leave a lost node.
    Carry {
        job: JobId,
        reply: oneshot::Sender<()>,
    },
    /// Something that users see has changed outside of the event loop.
    Changed,
    /// The jobs of this home that have changed since the last such request, or with `all` each.
    ChangedJobs {
        all: bool,
        reply: oneshot::Sender<Changes>,
    },
    /// The acts of admins have changed.
    Decided,
    /// The owner has lent this node, or taken it back.
    Lent,
    /// The operator drains this node, with a reason that may be empty; `None` ends that.
    Drain(Option<String>),
    /// The founder expels a machine from the mesh.
    Expel {
        expulsion: Signed<Expulsion>,
        reply: oneshot::Sender<Result<(), String>>,
    },
    /// One element of an array of this home, in its latest attempt or in this one.
    Element {
        array: JobId,
        index: u32,
        attempt: Option<u64>,
        reply: oneshot::Sender<Result<Found, ApiError>>,
    },
    /// The elements of an array that have output, see `Node::elements_with_output`.
    Elements {
        array: JobId,
        search: OutputSearch,
        reply: oneshot::Sender<Elements>,
    },
    /// The manifests of all jobs that have not ended, as far as this node has their records.
    FilesInUse(oneshot::Sender<BTreeSet<FileHash>>),
    /// A node wants the files of a job: it runs this task, or stores the job's record. Answers with
    /// their manifest if it may get them.
    FilesOf {
        job: JobId,
        task: Option<TaskId>,
        which: Which,
        from: NodeId,
        reply: oneshot::Sender<Option<FileHash>>,
    },
    /// The `gpus_per_user` of the founder.
    FoundersLimits(oneshot::Sender<BTreeMap<String, u32>>),
    /// An input for the core.
    Input(Input),
    /// Whether a member has refused this node because it was expelled.
    IsExpelled(oneshot::Sender<bool>),
    /// A node has said whether it would start a task.
    Preflight(Box<(Grant, Option<Refusal>)>),
    /// A job of this home can never work on this node.
    Unfit(Box<(NodeId, JobId, crate::model::platform::Unfit)>),
    /// What a job would get that this node has not submitted yet.
    Predict(Box<(NodeId, Proposal)>, oneshot::Sender<Prediction>),
    /// One job of this home, by its id or the start of it.
    Job {
        prefix: String,
        reply: oneshot::Sender<Result<Found, ApiError>>,
    },
    /// The jobs of this home, and with `all` those of others that are running.
    Jobs {
        all: bool,
        reply: oneshot::Sender<Vec<JobSnapshot>>,
    },
    /// Leave the mesh and stop. A server that retires says how many jobs no other server has taken.
    Leave(Option<oneshot::Sender<usize>>),
    /// The GPUs are about to be read. Answered when the core knows, see `ledger::Input::Looking`.
    /// The answer says whether the node is drained and no task has a GPU.
    Looking(oneshot::Sender<bool>),
    /// What `/metrics` says, except the load of the GPUs.
    Metrics(oneshot::Sender<NodeCounts>),
    /// The other home of a job that was submitted here.
    HomeOf(JobId, oneshot::Sender<Option<NodeId>>),
    /// The node that has submitted a job which can get another home.
    OriginOf(JobId, oneshot::Sender<Option<NodeId>>),
    /// Whether a node has submitted a job of this home, or has a task of it.
    IsInvolved(JobId, NodeId, oneshot::Sender<bool>),
    /// The jobs of this home with a name, latest last.
    Named {
        name: String,
        reply: oneshot::Sender<Vec<Named>>,
    },
    /// A home presents a grant to this node. The event loop sets which controller it follows.
    Offer {
        offer: Box<ledger::Offer>,
        reply: oneshot::Sender<ledger::Effect>,
    },
    /// The node with this id or name.
    Resolve {
        name: String,
        reply: oneshot::Sender<Result<NodeId, ApiError>>,
    },
    /// A user reconnects after a restart of this daemon. Their input continues at this offset.
    Resume {
        job: JobId,
        from: u64,
        input: UserInput,
    },
    /// Everything that users can see, except the jobs and their numbers.
    Snapshot(oneshot::Sender<Snapshot>),
    /// The state of this node.
    Status(oneshot::Sender<MemberStatus>),
    /// Answered when all earlier changes would survive a loss of power.
    Stored(oneshot::Sender<()>),
    /// Finds the nodes that a user has named in a need, or beside it.
    Need {
        need: Need,
        node: Option<String>,
        reply: oneshot::Sender<Result<Need, ApiError>>,
    },
    /// A user submits a job.
    Submit {
        draft: Box<Draft>,
        reply: oneshot::Sender<Result<Submitted, ApiError>>,
    },
    /// A home asks what happened to its task. If there was never a lease, the ledger refuses one
    /// from then on.
    Trace {
        task: TaskId,
        home: TaskHome,
        reply: oneshot::Sender<Trace>,
    },
    /// The users that the memberships of other nodes name.
    Users(oneshot::Sender<BTreeMap<NodeId, String>>),
}

/// A request about an attached job that lasts, or is about to.
#[derive(Debug)]
pub(crate) enum Lasting {
    /// What the job runs, unless it has ended.
    Command(JobId, oneshot::Sender<Option<SharedSpec>>),
    /// Gives the job holders, unless it has some.
    Begin { job: JobId, lends_files: bool, reply: oneshot::Sender<Safety> },
    /// A record of the job that names its holders is on disk.
    Stored(JobId),
    /// Its window sends input from this offset on. Dropped unless this node is the job's home.
    Input { job: JobId, from: u64, input: UserInput },
}

/// A job that gets files from other jobs, or shares a path with them.
#[derive(Clone, Debug)]
pub(crate) struct Planned {
    pub(crate) task: TaskId,
    pub(crate) command: SharedSpec,
    /// Whether it may yet start, and this home has no copy of what it gets then.
    pub(crate) needs_sources: bool,
    /// Whether a majority of its holders has confirmed that this node is its home.
    pub(crate) is_home: bool,
    /// Whether a job that it waits for has not ended.
    pub(crate) is_blocked: bool,
    pub(crate) holders: Vec<NodeId>,
}

/// What decides whether a new job still needs this machine.
#[derive(Debug, Default)]
pub(crate) struct Safety {
    /// Follows who gets its files, if other nodes store them with its record.
    pub(crate) sharing: Option<Sharing>,
    /// Whether no other node stores the record of a detached job, although there are others.
    pub(crate) stored_alone: bool,
    /// Why the job needs a machine that is not always on, for the user.
    pub(crate) warnings: Vec<String>,
}

/// The answer to [`Request::Job`] and [`Request::Element`].
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) job: JobSnapshot,
    /// Receives every later change.
    pub(crate) changes: watch::Receiver<JobSnapshot>,
}

/// The answer to [`Request::ChangedJobs`].
#[derive(Debug)]
pub(crate) struct Changes {
    /// The jobs that were looked at; `None` for all.
    pub(crate) ids: Option<BTreeSet<JobId>>,
    /// Those of them that exist, each with its time limit in seconds and its origin.
    pub(crate) jobs: Vec<(JobSnapshot, Option<u64>, Option<NodeId>)>,
}

/// Which files of a job a node wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    /// Those that its user has sent.
    Sent,
    /// The results that its next attempt gets.
    Carried,
    /// The results that the home had got before those.
    CarriedBefore,
    /// The home's copy of what it gets from other jobs.
    Inputs,
    /// The data with this manifest.
    Data(FileHash),
}

/// The answer to [`Request::Carrying`].
#[derive(Debug)]
pub(crate) struct Carrying {
    /// The task with rank 0, and the nodes of all tasks by rank.
    pub(crate) first: TaskId,
    pub(crate) nodes: Vec<NodeId>,
    /// How another of these tasks has failed.
    pub(crate) failure: Option<crate::model::task::Outcome>,
    pub(crate) secret: u64,
    pub(crate) carried: Carried,
    /// Names the manifest of the files that the job was submitted with.
    pub(crate) files: FileHash,
    /// Whether the job may start again after a failure of its command or of another of its tasks.
    pub(crate) has_retries: bool,
    /// False if the job starts again only when its user requeues it.
    pub(crate) restarts_by_itself: bool,
    /// Whether the job may give way.
    pub(crate) is_preemptible: bool,
}

/// The answer to [`Request::Starts`].
#[derive(Debug)]
pub(crate) struct Starts {
    /// The task of the job's present attempt, and whether it runs or waits.
    pub(crate) task: TaskId,
    pub(crate) is_running: bool,
    pub(crate) may_restart: bool,
    pub(crate) command: SharedSpec,
    /// The node on which the job was submitted, if it is detached.
    pub(crate) origin: Option<NodeId>,
    /// The manifests of the submitted files, and of the edits and results.
    pub(crate) files: FileHash,
    pub(crate) latest: Option<FileHash>,
    /// The job whose record the holders store: for an element, its array.
    pub(crate) stored_with: JobId,
    /// The other nodes that store that record.
    pub(crate) holders: Vec<NodeId>,
}

impl Starts {
    pub(crate) fn running(&self) -> Option<Attempt> {
        self.is_running.then_some(self.task.attempt)
    }
}

/// The answer to [`Request::Elements`], and how far the search is now.
pub(crate) type Elements = (Vec<ElementsWithOutput>, OutputSearch);

/// A job with a name that a user looks for.
#[derive(Debug)]
pub(crate) struct Named {
    pub(crate) id: JobId,
    pub(crate) owner: String,
    pub(crate) realm: Realm,
    pub(crate) is_ended: bool,
    /// Whether only its script has that name.
    pub(crate) is_script: bool,
}

/// A job that a user submits.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) owner: String,
    pub(crate) name: String,
    pub(crate) need: Need,
    /// The node that the user chose, by name or id.
    pub(crate) node: Option<String>,
    pub(crate) command: TaskSpec,
    /// The same for display, with the options.
    pub(crate) command_line: CommandLine,
    pub(crate) start: StartOptions,
    pub(crate) priority: i8,
    /// Its elements, if it is an array.
    pub(crate) array: Option<Array>,
    /// Set if it runs on several nodes.
    pub(crate) gang: Option<Gang>,
    /// See [`crate::api::Submit::key`].
    pub(crate) key: Option<u64>,
    pub(crate) notify: Option<Notify>,
    /// `None` if the job is detached.
    pub(crate) attachment: Option<Attachment>,
}

/// A process that becomes a job.
#[derive(Debug)]
pub(crate) struct Adoption {
    pub(crate) process: ForeignProcess,
    /// The GPUs that it uses.
    pub(crate) gpus: Vec<GpuUuid>,
    pub(crate) owner: String,
    pub(crate) name: String,
    pub(crate) command_line: CommandLine,
}

/// A job that was accepted.
#[derive(Debug)]
pub(crate) struct Submitted {
    /// Receives every change of the job.
    pub(crate) changes: watch::Receiver<JobSnapshot>,
    /// Cancels the job if its user disconnects.
    pub(crate) user: CancelOnDrop,
    pub(crate) safety: Safety,
}

/// The sending end of the queue.
#[derive(Clone, Debug)]
pub(crate) struct Inbox(mpsc::Sender<Request>);

impl Inbox {
    /// Creates the queue. The event loop reads from the receiver.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Request>) {
        let (sender, receiver) = mpsc::channel(INBOX_MAX);
        (Self(sender), receiver)
    }

    /// Sends a request. Does nothing if the daemon is stopping.
    pub(crate) async fn tell(&self, request: Request) {
        let _ = self.0.send(request).await;
    }

    /// Sends an input for the core.
    pub(crate) async fn input(&self, input: Input) {
        self.tell(Request::Input(input)).await;
    }

    /// Like [`Inbox::input`], for threads outside of tokio.
    pub(crate) fn input_blocking(&self, input: Input) {
        self.tell_blocking(Request::Input(input));
    }

    /// Like [`Inbox::tell`], for threads outside of tokio.
    pub(crate) fn tell_blocking(&self, request: Request) {
        let _ = self.0.blocking_send(request);
    }

    pub(crate) async fn job(&self, input: jobs::Input) {
        self.input(Input::Job(input)).await;
    }

    pub(crate) async fn ledger(&self, input: ledger::Input) {
        self.input(Input::Ledger(input)).await;
    }

    /// Sends a request and waits for the answer; `None` if the daemon is stopping.
    pub(crate) async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.tell(request(reply)).await;
        answer.await.ok()
    }
}

/// Cancels a job when dropped: an attached run ends when its user disconnects.
///
/// It is created together with the job. If the user disconnects before the answer to the submission
/// is written, the HTTP server drops the handler, and this with it.
#[derive(Debug)]
pub(crate) struct CancelOnDrop {
    job: JobId,
    /// `None` after [`CancelOnDrop::release`].
    inbox: Option<Inbox>,
}

impl CancelOnDrop {
    pub(crate) fn new(job: JobId, inbox: Inbox) -> Self {
        Self { job, inbox: Some(inbox) }
    }

    /// Keeps the job: it has ended, or its user will reconnect.
    pub(crate) fn release(mut self) {
        self.inbox = None;
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let job = self.job;
        // Without a runtime the daemon is already stopping.
        if let (Some(inbox), Ok(runtime)) =
            (self.inbox.take(), tokio::runtime::Handle::try_current())
        {
            tracing::debug!(%job, "cancelling the job: its user disconnected");
            runtime.spawn(async move { inbox.job(jobs::Input::Cancel { job, now: false }).await });
        }
    }
}

/// Requests about machines that come and go.
#[derive(Debug)]
pub(crate) enum AboutServers {
    /// Whether this is the home of a job that its standby could take.
    CanHandOver(oneshot::Sender<bool>),
    /// How many jobs other servers have yet to take from this retiring one.
    JobsToGiveUp(oneshot::Sender<usize>),
    /// Whether another node is getting files from this one.
    IsSending(oneshot::Sender<bool>),
    /// A person calls a node lost. The answer is how many jobs continue here; `None` if it is up.
    Lost { node: NodeId, was_cut_off: bool, reply: oneshot::Sender<Option<usize>> },
    /// The last reports of all members that this node has ever seen.
    Members(oneshot::Sender<Vec<Signed<Report>>>),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Before the fix, the job of a client that disconnected within milliseconds of submitting kept
    /// its GPUs.
    #[tokio::test]
    async fn an_answer_that_nobody_takes_cancels_its_job() {
        let (inbox, mut requests) = Inbox::new();
        let job = JobId::from_bits(7);
        let (reply, answer) = oneshot::channel();
        assert!(reply.send(CancelOnDrop::new(job, inbox.clone())).is_ok());
        // The handler is dropped before it reads the answer.
        drop(answer);
        let Some(Request::Input(told)) = requests.recv().await else { panic!() };
        assert_eq!(told, Input::Job(jobs::Input::Cancel { job, now: false }));
        CancelOnDrop::new(job, inbox).release();
        assert!(requests.recv().await.is_none());
    }
}
