//! Requests that change a job, and those of tasks.

use bytes::Bytes;
use hyper::Method;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Attached, Client, ClientError, escape, lost};
use crate::api::{ApiError, JobView};
use crate::model::change::JobChange;

/// Most jobs that one request cancels. A link to another node takes their messages at once.
pub(crate) const CANCELLED_MAX: usize = 128;

/// The jobs to cancel.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct JobIds {
    /// Their ids, at most 128.
    pub(crate) jobs: Vec<String>,
}

/// What has become of one of those jobs.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cancellation {
    /// The job after its cancellation.
    Job(JobView),
    /// The cancellation is not stored.
    Error(ApiError),
}

impl Client {
    /// Cancels jobs of this node in their order. The answer ends before the first other job.
    pub(crate) async fn cancel_many(
        &self,
        jobs: Vec<String>,
        now: bool,
    ) -> Result<Vec<Cancellation>, ClientError> {
        let body = serde_json::to_vec(&JobIds { jobs }).map_err(lost)?;
        self.exchange(Method::POST, &format!("/v1/cancellations?now={now}"), body.into()).await
    }

    /// Changes the time limit, the priority or the name of a job that has not ended.
    ///
    /// # Errors
    /// See [`Client::job`]; also if a value is wrong, or a node of the job does not answer.
    pub async fn update(&self, job: &str, change: &JobChange) -> Result<JobView, ClientError> {
        let path = self.jobs_path(&format!("/{}/update", escape(job)));
        self.exchange(Method::POST, &path, serde_json::to_vec(change).map_err(lost)?.into()).await
    }

    /// Ends a running job, or an element of an array, and puts it back into the queue.
    ///
    /// # Errors
    /// See [`Client::job`]; also if it is not detached, or does not run.
    pub async fn requeue(&self, job: &str) -> Result<JobView, ClientError> {
        let path = self.jobs_path(&format!("/{}/requeue", escape(job)));
        self.exchange(Method::POST, &path, Bytes::new()).await
    }

    /// The same client for a task, which has this key.
    #[must_use]
    pub(crate) fn of_task(self, key: String) -> Self {
        Self { task_key: Some(TaskKey(key)), ..self }
    }

    /// Whether it is the client of a task.
    pub(crate) fn is_of_task(&self) -> bool {
        self.task_key.is_some()
    }

    /// Opens a stream from a task to a new process in the task of its job that has this rank.
    pub(crate) async fn access_rank(&self, rank: usize) -> Result<Attached, ClientError> {
        self.upgrade(Method::POST, &format!("/v1/ranks/{rank}/access"), Bytes::new()).await
    }
}

/// A secret, which is never printed.
#[derive(Clone)]
pub(super) struct TaskKey(pub(super) String);

impl std::fmt::Debug for TaskKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TaskKey")
    }
}
