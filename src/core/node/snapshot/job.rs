//! Jobs as users see them: state, place, times, and the reason to wait.

use serde::{Deserialize, Serialize};

use super::{ArraySnapshot, ElementSnapshot, GangSnapshot, JobReason, NodeRef, NodeRefusal};
use crate::core::jobs::{EarlierAttempt, JobRecord, JobSpec, JobState, Place, Rejection};
use crate::core::node::Node;
use crate::core::policy::Realm;
use crate::core::scheduler::eligibility::JobTerms;
use crate::model::command_line::{CommandLine, Details};
use crate::model::id::{Attempt, GpuUuid, JobId, NodeId};
use crate::model::notify::Notifications;
use crate::model::platform::Platforms;
use crate::model::report::{Gpu, LeaseView, NodeState};
use crate::model::request::Need;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::{Instant, WallTime};
use crate::model::user_rule::UserName;

/// One job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobSnapshot {
    /// The task of its latest attempt.
    pub task: TaskId,
    /// The attempts that ran before, the first one first.
    pub earlier: Vec<EarlierAttempt>,
    /// Whether it may start again after its task has ended.
    pub may_restart: bool,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub owner: String,
    /// Where the owner's name is valid.
    pub realm: Realm,
    /// Lets this home read the task's output if it replaced the one that started it.
    pub secret: u64,
    /// Whether its latest change is on a majority of its holders.
    pub is_stored: bool,
    /// How many of its records this home has stored on a majority. At most one more is on its way.
    pub records_stored: u64,
    /// Name of its home.
    pub home: String,
    /// Whether that is another node, to which this one has handed it.
    pub is_copy: bool,
    /// The GPUs that it needs.
    pub need: Need,
    /// Its priority; 0 if only its home knows.
    pub priority: i8,
    /// The only node that may run it, if its user chose one.
    pub only_on: Option<NodeRef>,
    /// Its working directory; empty if its user chose none.
    pub directory: String,
    /// How it was submitted, if its home is this node.
    pub command_line: Option<CommandLine>,
    /// Its state.
    pub state: JobStatus,
    /// Why it waits, or how it ended.
    pub reason: Option<JobReason>,
    /// The nodes that refused it while it waits.
    pub refusals: Vec<NodeRefusal>,
    /// Where its task runs or ran, or is about to start.
    pub place: Option<JobPlace>,
    /// When it was submitted; `None` if only its home knows.
    pub submitted: Option<WallTime>,
    /// When its task started.
    pub started: Option<WallTime>,
    /// When its task ends at the latest, if it is running with a time limit.
    pub ends_by: Option<WallTime>,
    /// When it ended.
    pub ended: Option<WallTime>,
    /// The exit code as a shell shows it, if its task has ended.
    pub exit_code: Option<i32>,
    /// Whether it continues without its user.
    pub detached: bool,
    /// Its elements, if it is an array.
    pub array: Option<ArraySnapshot>,
    /// Its tasks, if it runs on several nodes.
    pub gang: Option<GangSnapshot>,
    /// If this is not a whole job but one element of it, or one task of a job over several nodes.
    pub element: Option<ElementSnapshot>,
    /// Its notifications, if its user wants any.
    pub notify: Option<Notifications>,
}

impl JobSnapshot {
    /// The options and the state that have no field here.
    pub(crate) fn details(&self) -> &Details {
        Details::of(self.command_line.as_ref())
    }

    /// Its user, as the node `me` knows that user.
    pub(crate) fn user(&self, me: NodeId) -> UserName<'_> {
        ((self.realm != Realm::Mesh).then_some(me), &self.owner)
    }

    /// Its terms, as the node `me` knows them.
    pub(crate) fn terms<'a>(&'a self, me: NodeId, platforms: &'a Platforms) -> JobTerms<'a> {
        JobTerms {
            user: self.user(me),
            need: &self.need,
            nodes: self.gang.as_ref().map_or(1, |gang| gang.nodes as usize),
            time_limit_secs: self.details().time_limit_secs,
            is_preemptible: self.details().grace_secs.is_some(),
            requirements: self.details().all_requirements(),
            platforms,
        }
    }

    /// The job as it was at the end of an earlier attempt.
    pub fn at_end_of(&self, attempt: u64) -> Option<Self> {
        let earlier = self.earlier.iter().find(|earlier| earlier.attempt.0 == attempt)?;
        let node = NodeRef { id: earlier.place.node, name: earlier.place.name.clone() };
        let state = if earlier.outcome.is_lost() { JobStatus::Lost } else { JobStatus::Failed };
        Some(Self {
            task: TaskId { attempt: earlier.attempt, ..self.task },
            earlier: Vec::new(),
            may_restart: false,
            state,
            reason: Some(JobReason::Ended(earlier.outcome.clone())),
            place: Some(JobPlace { node, gpus: Vec::new() }),
            started: earlier.started,
            ended: Some(earlier.at),
            exit_code: Some(earlier.outcome.exit_code()),
            element: self.element.map(|element| ElementSnapshot { attempt, ..element }),
            ..self.clone()
        })
    }

    /// The number of its latest attempt.
    pub fn attempt(&self) -> Attempt {
        self.element.map_or(self.task.attempt, |element| Attempt(element.attempt))
    }

    /// Where its task runs or ran, once it has started.
    pub fn started_on(&self) -> Option<&NodeRef> {
        let place = self.place.as_ref().filter(|_| self.state != JobStatus::Starting)?;
        Some(&place.node)
    }
}

/// The state of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "daemon", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum JobStatus {
    /// Its user cancelled it.
    Cancelled,
    /// It ended with an exit code other than 0.
    Failed,
    /// Its outcome is unknown.
    Lost,
    /// It never ran: it was impossible or refused.
    Rejected,
    /// Its task is running.
    Running,
    /// A node was chosen, but its task has not started yet.
    Starting,
    /// It ended with exit code 0.
    Succeeded,
    /// It waits for GPUs.
    Waiting,
    /// A state that only a newer version knows.
    #[default]
    #[serde(other)]
    Unknown,
}

impl JobStatus {
    #[cfg(feature = "daemon")]
    pub(crate) fn phase(self) -> crate::model::pipeline::JobPhase {
        use crate::model::pipeline::JobPhase;

        match self {
            Self::Succeeded => JobPhase::Succeeded,
            Self::Cancelled => JobPhase::Stopped,
            _ if self.is_ended() => JobPhase::Failed,
            _ => JobPhase::Running,
        }
    }

    /// The state of a task that has ended like this. `cancelled`: whether it had to.
    pub(super) fn at_end(outcome: &Outcome, cancelled: bool) -> Self {
        match outcome {
            Outcome::Lost { .. } => Self::Lost,
            _ if cancelled => Self::Cancelled,
            Outcome::Exited { code: 0 } => Self::Succeeded,
            _ => Self::Failed,
        }
    }

    /// Whether the job has ended.
    pub fn is_ended(self) -> bool {
        !matches!(self, Self::Waiting | Self::Starting | Self::Running)
    }
}

/// The node and GPUs of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobPlace {
    /// The node.
    pub node: NodeRef,
    /// The GPUs, each with its index and model if they are known.
    pub gpus: Vec<(GpuUuid, Option<(u32, String)>)>,
}

/// The index and model of a GPU.
pub(super) fn slot(gpu: &Gpu) -> Option<(u32, String)> {
    // Otherwise it was leased by a task from before a restart, and the GPUs have not been read yet.
    (gpu.index != u32::MAX).then(|| (gpu.index, gpu.model.clone()))
}

impl Node {
    /// A job of this home.
    pub fn job_snapshot(&self, record: &JobRecord, now: Instant) -> JobSnapshot {
        let mut job = self.waiting_snapshot(record, now);
        match &record.state {
            JobState::Waiting { .. } => {
                // The batches of an array wait for it.
                let waiting = self.waiting_batch(record.spec.id).unwrap_or(record);
                job.reason = self.reason_to_wait(record, job.only_on.clone(), now);
                job.refusals = self.refusals(waiting.spec.id, now);
                if job.array.as_ref().is_some_and(|array| array.running > 0) {
                    let is_throttled = job.array.as_ref().is_some_and(ArraySnapshot::is_throttled);
                    let of_next = job.reason.take().filter(|reason| {
                        reason.is_of_queue()
                            || is_throttled && matches!(reason, JobReason::AtOnce { .. })
                    });
                    let of_next = of_next.filter(|_| record.spec.service().is_none());
                    job.reason = record.cancelled.then_some(JobReason::Cancelling).or(of_next);
                    job.state = JobStatus::Running;
                    job.started = record.progress.as_ref().and_then(|progress| progress.started);
                }
            }
            JobState::Starting { grant } => {
                let node = self.place_of(grant.node, &grant.node_name, now);
                job.state = JobStatus::Starting;
                let first = self.jobs.preparing(record.spec.id).map(str::to_owned);
                job.reason = Some(if first.is_none() && self.jobs.is_unanswered(record.spec.id) {
                    self.unreachable(record, node.clone(), now)
                } else if record.cancelled {
                    JobReason::Cancelling
                } else {
                    JobReason::Starting { node: node.clone(), first }
                });
                job.place = Some(JobPlace { node, gpus: Vec::new() });
            }
            JobState::Running { place, since, connected, .. } => {
                job.ends_by = self.ends_by(record, place);
                let place = self.job_place(record, place, now);
                job.state = JobStatus::Running;
                job.started = Some(*since);
                job.reason = match connected {
                    false => Some(self.unreachable(record, place.node.clone(), now)),
                    true if record.cancelled => Some(JobReason::Cancelling),
                    true => self.remark(record, place.node.id),
                };
                job.place = Some(place);
            }
            // Another node may be the home, with another end: this one may have been cut off.
            JobState::Ended { place, started, .. } if !job.is_stored => {
                job.state = JobStatus::Running;
                job.place = place.as_ref().map(|place| self.job_place(record, place, now));
                job.started = *started;
                job.reason = Some(JobReason::NotStored);
            }
            JobState::Ended { outcome, place, started, at } => {
                job.state = JobStatus::at_end(outcome, record.cancelled);
                job.place = place.as_ref().map(|place| self.job_place(record, place, now));
                job.started = *started;
                job.ended = Some(*at);
                job.exit_code = Some(outcome.exit_code());
                job.reason = Some(self.reason_of_end(record, outcome.clone(), now));
            }
            JobState::Rejected { why, at } => {
                let cancelled = record.cancelled;
                job.state = if cancelled { JobStatus::Cancelled } else { JobStatus::Rejected };
                job.ended = Some(*at);
                job.reason = Some(self.rejection(why.clone(), now));
            }
        }
        let mut job = self.with_other_tasks(record, job, now);
        self.note_enforced_share(&mut job);
        self.as_copy(record, &mut job, now);
        job
    }

    /// Lets views say whether the node of a job keeps it to its share of a GPU.
    pub(super) fn note_enforced_share(&self, job: &mut JobSnapshot) {
        let node = job.place.as_ref().filter(|_| job.need.shared).map(|place| place.node.id);
        let platform = node.and_then(|node| self.directory.platforms().of(node));
        if platform.is_some_and(|platform| platform.enforces_shares) {
            job.command_line.get_or_insert_default().details.is_share_enforced = true;
        }
    }

    /// What its user should know of a task that is running.
    fn remark(&self, record: &JobRecord, node: NodeId) -> Option<JobReason> {
        let excess = self.lease_of(record, node).and_then(JobReason::excess);
        excess.or_else(|| {
            let report = self.directory.get(node)?.report();
            JobReason::not_enforced(record.spec.need.machine, report)
        })
    }

    fn reason_of_end(&self, record: &JobRecord, outcome: Outcome, now: Instant) -> JobReason {
        // Why the last elements of an array could not start.
        let rejection = record.progress.as_ref().and_then(|it| it.rejection.clone());
        match (rejection, outcome) {
            (Some(why), _) => self.rejection(why, now),
            (None, Outcome::Failed { why, time_limit_secs: Some(secs), .. }) => {
                JobReason::TimeLimit { secs, why }
            }
            (None, outcome) => JobReason::Ended(outcome),
        }
    }

    /// When a running task with a time limit ends at the latest, as reported by its node. A node of
    /// an earlier version ignores the limit and reports nothing.
    fn ends_by(&self, record: &JobRecord, place: &Place) -> Option<WallTime> {
        record.spec.task.as_ref()?.time_limit?;
        self.lease_of(record, place.node)?.ends_by()
    }

    /// The lease of a running job, as reported by its node.
    fn lease_of(&self, record: &JobRecord, node: NodeId) -> Option<&LeaseView> {
        let report = self.directory.get(node)?.report();
        report.leases().find(|lease| lease.job == record.spec.id)
    }

    /// A job as if it were waiting.
    fn waiting_snapshot(&self, record: &JobRecord, now: Instant) -> JobSnapshot {
        let spec = &record.spec;
        // What its command needs may be installed on another node than the first one.
        let installs = spec.task.as_ref().is_some_and(|task| task.needs_installation());
        // The tasks of a job over several nodes start again if one of them was refused too late.
        let may_restart = spec.detached || spec.may_restart() || installs || spec.gang.is_some();
        let standing = self.standing(record);
        // A batch has no command line of its own.
        let line = spec.command_line.as_deref().cloned();
        let line = line.or_else(|| standing.as_ref().map(|_| CommandLine::default()));
        JobSnapshot {
            task: record.task(),
            earlier: record.earlier.clone(),
            may_restart: !record.state.is_ended() && may_restart,
            name: spec.name.clone(),
            owner: spec.owner.clone(),
            realm: Realm::new(spec.in_mesh, spec.origin, self.me),
            secret: spec.task_secret(),
            is_stored: self.is_stored(spec.id),
            records_stored: self.replicas.records_stored(spec.id),
            home: self.report().name.clone(),
            is_copy: record.copy_of.is_some(),
            need: spec.need.clone(),
            priority: spec.priority,
            only_on: spec.need.node.map(|node| self.node_ref(node, now)),
            directory: directory(spec),
            command_line: line.map(|mut line| {
                line.details.held = record.held;
                line.details.lasts = record.is_lasting();
                line.details.temporary_nodes.clear();
                line.details.temporary_gpus.clear();
                line.details.standing = standing;
                line.details.running = self.running_elements(record);
                line.details.failing_nodes = self.failing_nodes(record, now);
                line
            }),
            state: JobStatus::Waiting,
            reason: None,
            refusals: Vec::new(),
            place: None,
            submitted: Some(spec.submitted),
            started: None,
            ends_by: None,
            ended: None,
            exit_code: None,
            detached: spec.detached,
            array: self.array_snapshot(record),
            gang: None,
            element: None,
            notify: record.notifications(),
        }
    }

    /// Whether the latest change of a job is on a majority of its holders. Notifications change
    /// the record after its end is stored, and the job must not seem to run again meanwhile.
    pub(crate) fn is_stored(&self, job: JobId) -> bool {
        let job = self.jobs.stored_with(job);
        let notifies = || self.jobs.find(job).is_some_and(|record| record.spec.notify.is_some());
        !self.replicas.is_writing(job) || notifies() && self.jobs.end_of(job).flatten().is_some()
    }

    pub(super) fn rejection(&self, why: Rejection, now: Instant) -> JobReason {
        match why {
            Rejection::Cancelled => JobReason::CancelledEarly,
            Rejection::Infeasible { best } => JobReason::Infeasible { best },
            Rejection::NoDirectory { nodes } => {
                let nodes = nodes.into_iter().map(|node| self.node_ref(node, now));
                JobReason::NoDirectory { nodes: nodes.collect() }
            }
            Rejection::MayNotSubmit => JobReason::MayNotSubmit,
            Rejection::NotStarted => JobReason::NotStarted,
            Rejection::Refused { why } => JobReason::Refused { why },
            Rejection::TooManyAttempts { attempts, why } => {
                JobReason::TooManyAttempts { attempts, why }
            }
        }
    }

    fn unreachable(&self, record: &JobRecord, node: NodeRef, now: Instant) -> JobReason {
        let entry = self.directory.get(node.id);
        let has_left = entry.is_some_and(|entry| entry.report().state == NodeState::Leaving);
        let restarts_at = self.jobs.restarts_at(record.spec.id);
        let restarts_in_secs = restarts_at.map(|at| at.since(now).as_secs());
        JobReason::Unreachable { node, has_left, restarts_in_secs, cancelled: record.cancelled }
    }

    /// A job's node. If it is not in the directory, it has the name that the controller sent with
    /// the grant.
    pub(super) fn place_of(&self, node: NodeId, name_then: &str, now: Instant) -> NodeRef {
        match self.directory.get(node) {
            None if !name_then.is_empty() => NodeRef { id: node, name: name_then.to_owned() },
            _ => self.node_ref(node, now),
        }
    }

    /// A task from a temporary node keeps that node's name, but has the id of the node with its
    /// files.
    fn job_place(&self, record: &JobRecord, place: &Place, now: Instant) -> JobPlace {
        let report = self.directory.get(place.node).map(|entry| entry.report());
        let mut gpus = Vec::new();
        for uuid in &place.gpus {
            let reported = report.and_then(|report| slot(report.gpu(uuid)?));
            let noted = record.spec.details().temporary_gpus.iter().find(|(of, ..)| of == uuid);
            let noted = noted.map(|(_, index, model)| (*index, model.clone()));
            gpus.push((uuid.clone(), reported.or(noted)));
        }

        let mut node = self.place_of(place.node, &place.name, now);
        if !record.spec.details().temporary_nodes.is_empty() && !place.name.is_empty() {
            node.name.clone_from(&place.name);
        }
        JobPlace { node, gpus }
    }
}

fn directory(spec: &JobSpec) -> String {
    let path = spec.directory.as_ref().map(|path| String::from_utf8_lossy(path));
    path.unwrap_or_default().into_owned()
}
