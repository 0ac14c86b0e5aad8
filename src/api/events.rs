//! What happens in the mesh, in the order in which the answering node has learned it.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::history::ReservationView;
use super::{GpuStatus, JobStatus, NodeStatus};

/// The parameters of `GET /v1/events`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct EventsQuery {
    /// The `cursor` of the last answer, or of a list of jobs. Without one, the answer has the
    /// latest events.
    pub cursor: Option<String>,
    /// Whether to wait up to 20 s if there is no event.
    #[serde(default)]
    pub wait: bool,
    /// Only events of the job with this id.
    pub job: Option<String>,
    /// Only events of this user's jobs.
    pub owner: Option<String>,
}

impl EventsQuery {
    /// Whether the events of a job are wanted.
    pub fn includes_job(&self, id: &str, owner: &str) -> bool {
        self.job.as_ref().is_none_or(|it| it == id)
            && self.owner.as_ref().is_none_or(|it| it == owner)
    }

    /// Whether an event is wanted.
    pub fn includes(&self, event: &Event) -> bool {
        match event.what.job() {
            Some(job) => self.includes_job(&job.id, &job.owner),
            None => self.job.is_none() && self.owner.is_none(),
        }
    }
}

/// `GET /v1/events`: at most 1,000 events, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Events {
    /// The events.
    pub events: Vec<Event>,
    /// The `cursor` of the next request.
    pub cursor: String,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// When it happened.
    pub at: String,
    /// What happened.
    #[serde(flatten)]
    pub what: What,
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum What {
    /// Another node is the controller.
    Controller {
        /// Its name.
        node: String,
    },
    /// A GPU has failed, or works again.
    GpuHealth {
        /// The name of its node.
        node: String,
        /// Its index.
        index: u32,
        /// Its state.
        state: GpuStatus,
        /// Why it cannot be used.
        why: Option<String>,
    },
    /// A job has ended, in whatever state.
    JobEnded {
        /// The job.
        job: EventJob,
    },
    /// A preemptible job, or an element of it, has given way.
    JobInterrupted {
        /// The job.
        job: EventJob,
    },
    /// GPUs are kept for a waiting job.
    JobReserved {
        /// The job.
        job: EventJob,
    },
    /// An admin has reserved GPUs, or has removed that reservation.
    Reservation {
        /// The reservation.
        reservation: ReservationView,
        /// Whether it was removed.
        removed: bool,
    },
    /// An attempt of a job has started.
    JobStarted {
        /// The job.
        job: EventJob,
    },
    /// A job was submitted.
    JobSubmitted {
        /// The job.
        job: EventJob,
    },
    /// A node has joined, or has another state.
    NodeState {
        /// Its name.
        node: String,
        /// Its state.
        state: NodeStatus,
    },
    /// An event that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl What {
    /// The job that it is about.
    pub fn job(&self) -> Option<&EventJob> {
        match self {
            Self::JobEnded { job }
            | Self::JobInterrupted { job }
            | Self::JobReserved { job }
            | Self::JobStarted { job }
            | Self::JobSubmitted { job } => Some(job),
            _ => None,
        }
    }
}

/// What every member may know about the job of an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventJob {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub owner: String,
    /// Its state after the event.
    pub state: JobStatus,
    /// The name of the node on which it runs or ran.
    pub node: Option<String>,
    /// The names of all its nodes, if it has several, and otherwise that one.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The attempt that has started or ended, from 1. It is 0 for a submission.
    #[serde(default)]
    pub attempt: u64,
    /// Its exit code, once it has ended.
    pub exit_code: Option<i32>,
}
