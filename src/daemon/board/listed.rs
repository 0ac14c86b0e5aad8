//! A job as its home lists it for other nodes, and what of it each user may see.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::api::{JobReason, JobStatus, JobView};
use crate::core::node::snapshot::JobSnapshot;
use crate::core::policy::Realm;
use crate::daemon::views;
use crate::model::id::{JobId, NodeId};
use crate::model::report::TEXT_MAX;
use crate::model::request::Need;
use crate::model::task::Outcome;
use crate::model::time::WallTime;

/// The jobs of one home, or their changes.
#[derive(Debug, Default)]
pub struct HomeJobs {
    /// Whether the home has no other jobs.
    pub is_whole: bool,
    /// New and changed jobs.
    pub jobs: Vec<Arc<ListedJob>>,
    /// Jobs that the home does not know any more.
    pub forgotten: Vec<JobId>,
}

/// One job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedJob {
    pub(crate) id: JobId,
    pub(crate) view: JobView,
    pub(crate) need: Need,
    #[serde(default)]
    pub(crate) time_limit_secs: Option<u64>,
    /// The node that has submitted it, if it is detached.
    #[serde(default)]
    pub(crate) origin: Option<NodeId>,
    /// Whether another node is its home, and knows better.
    #[serde(default)]
    pub(crate) is_copy: bool,
    /// Whether `view` has what only its owner may see. Between nodes: whether the user of the node
    /// that has asked is its owner.
    #[serde(default)]
    pub(crate) has_private_fields: bool,
    /// Set for the jobs of this node, whose users have different rights.
    #[serde(skip)]
    pub(crate) realm: Option<Realm>,
    /// Its memory if another node has sent it, estimated from the length and the values of its
    /// JSON.
    #[serde(skip)]
    pub(crate) bytes: usize,
}

/// The rights of the user who asks a board.
pub struct Access<'a> {
    /// Whether the user may access a job of this node with this owner.
    pub may_access: &'a dyn Fn(JobId, &str, Realm) -> bool,
    /// Whether the user may ask other homes as an admin.
    pub is_admin: bool,
}

impl std::fmt::Debug for Access<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("is_admin", &self.is_admin).finish_non_exhaustive()
    }
}

impl ListedJob {
    /// A job of the node that lists it.
    pub fn of(job: &JobSnapshot, time_limit_secs: Option<u64>) -> Arc<Self> {
        Self::with_origin(job, time_limit_secs, None)
    }

    pub(crate) fn with_origin(
        job: &JobSnapshot,
        time_limit_secs: Option<u64>,
        origin: Option<NodeId>,
    ) -> Arc<Self> {
        let mut view = JobView { notify: job.notify.clone(), ..views::job(job) };
        views::add_private(job, &mut view);
        Arc::new(Self {
            id: job.task.job,
            view,
            need: Need { data: Vec::new(), ..job.need.clone() },
            time_limit_secs,
            origin,
            is_copy: job.is_copy,
            has_private_fields: true,
            realm: Some(job.realm),
            bytes: 0,
        })
    }

    /// A job of another node. `None` if it cannot be read, so that it does not hide the others.
    pub(crate) fn parse(json: &str) -> Option<Arc<Self>> {
        let job: Self = serde_json::from_slice(json.as_bytes()).ok()?;
        let view = &job.view;
        // Events copy these texts, and are not counted in the bytes of a home.
        let texts = [&view.submitted, &view.started, &view.ended, &view.node_name];
        let texts = texts.into_iter().flatten().chain([&view.name, &view.owner]);
        let longest = texts.map(String::len).max().unwrap_or(0);
        let is_valid = view.id == job.id.to_string() && longest <= TEXT_MAX;
        let bytes = json.len() + json.matches(',').count() * size_of::<String>();
        is_valid.then(|| Arc::new(Self { bytes, ..job }))
    }

    /// A job of which only the leases are known.
    pub(super) fn of_lease(job: &JobSnapshot) -> Arc<Self> {
        let job = Arc::unwrap_or_clone(Self::of(job, None));
        Arc::new(Self { is_copy: true, has_private_fields: false, realm: None, ..job })
    }

    /// The state under which it is listed and counted. An idle service is not in the queue.
    pub(super) fn listed_state(&self) -> JobStatus {
        match (self.view.state, &self.view.details.service, &self.view.cause) {
            (JobStatus::Waiting, Some(_), None) => JobStatus::Running,
            (state, ..) => state,
        }
    }

    /// Whether it waits, or elements of it do while others run.
    pub(crate) fn waits(&self) -> bool {
        let array = self.view.array.as_ref().filter(|_| self.view.details.service.is_none());
        self.listed_state() == JobStatus::Waiting
            || self.view.state == JobStatus::Running && array.is_some_and(|it| it.waiting > 0)
    }

    /// Whether it has not ended, or not before this time.
    pub(crate) fn lasts_until(&self, time: Option<WallTime>) -> bool {
        let ended = || self.view.ended.as_ref()?.parse::<WallTime>().ok();
        !self.view.state.is_ended() || time.is_some_and(|time| ended().is_none_or(|at| at >= time))
    }

    /// Whether a user may see all of it.
    pub(crate) fn is_open_to(&self, access: &Access<'_>) -> bool {
        let is_allowed = |realm| (access.may_access)(self.id, &self.view.owner, realm);
        self.has_private_fields && self.realm.is_none_or(is_allowed)
    }

    /// The job for everybody. Commands and the reasons of failures may name files and secrets.
    pub(crate) fn summary(&self) -> Self {
        let mut view = public_fields(&self.view);
        let is_plain = self.view.refusals.is_empty() && self.view.earlier.is_empty();
        if self.view.cause.as_ref().is_some_and(concerns_the_queue) {
            view.cause.clone_from(&self.view.cause);
            view.reason = self.view.reason.clone().filter(|_| is_plain);
        } else if let Some((cause, why)) = self.view.cause.as_ref().and_then(exceeded_limit) {
            (view.cause, view.reason) = (Some(cause), Some(why.into()));
        }
        Self { view, need: self.need.clone(), has_private_fields: false, ..*self }
    }
}

/// Names each field that everybody may see, so that a new field of [`JobView`] is private until it
/// is added here.
fn public_fields(job: &JobView) -> JobView {
    JobView {
        id: job.id.clone(),
        number: job.number,
        name: job.name.clone(),
        owner: job.owner.clone(),
        state: job.state,
        gpus_needed: job.gpus_needed,
        gpus_most: job.gpus_most,
        priority: job.priority,
        node: job.node.clone(),
        node_name: job.node_name.clone(),
        gpus: job.gpus.clone(),
        gpu_uuids: job.gpu_uuids.clone(),
        gpu_share_bytes: job.gpu_share_bytes,
        attempt: job.attempt,
        submitted: job.submitted.clone(),
        started: job.started.clone(),
        ends_by: job.ends_by.clone(),
        ended: job.ended.clone(),
        exit_code: job.exit_code,
        home: job.home.clone(),
        detached: job.detached,
        array: job.array.clone(),
        gang: job.gang.clone(),
        machine: job.machine,
        details: job.details.public().into(),
        ..JobView::default()
    }
}

/// The limit at which a job was ended, without the text of its node. Everybody may know that, as in
/// Slurm's `sacct`.
fn exceeded_limit(reason: &JobReason) -> Option<(JobReason, &'static str)> {
    match reason {
        JobReason::TimeLimit { secs, .. } => {
            let why = "reached its time limit";
            Some((JobReason::TimeLimit { secs: *secs, why: why.into() }, why))
        }
        JobReason::Ended(Outcome::Failed { out_of_memory: true, .. }) => {
            let why = "used more than its memory";
            Some((JobReason::Ended(Outcome::failed(why.into()).without_memory()), why))
        }
        _ => None,
    }
}

fn concerns_the_queue(reason: &JobReason) -> bool {
    use JobReason as R;
    matches!(
        reason,
        R::After { .. }
            | R::AtOnce { .. }
            | R::Behind { .. }
            | R::Busy { .. }
            | R::CancelledEarly
            | R::Cancelling
            | R::DiskFull { .. }
            | R::Drained { .. }
            | R::Exceeds { .. }
            | R::Held
            | R::NoController
            | R::NoMajority { .. }
            | R::NodeDown { .. }
            | R::NotBefore { .. }
            | R::QueueFull
            | R::Starting { first: None, .. }
            | R::Unreachable { .. }
            | R::UserLimit(_)
    )
}
