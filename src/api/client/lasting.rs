//! Requests about attached jobs that last.

use bytes::Bytes;
use hyper::Method;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Attached, Client, ClientError, escape, lost, query};
use crate::api::attach::Position;
use crate::api::{JobView, Results, Submit};
use crate::model::command_line::Details;

/// `POST /v1/jobs/{job}/hand-over`
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct HandOver {
    /// As in a detached submission.
    #[schema(value_type = Option<Object>)]
    pub(crate) results: Option<Results>,
    /// What the download has to know, as in a detached submission.
    #[schema(value_type = Object)]
    pub(crate) details: Details,
}

impl Client {
    /// Lets an attached job outlast this machine. The answer has warnings if the job does not.
    pub(crate) async fn hand_over(
        &self,
        job: &str,
        order: &HandOver,
    ) -> Result<JobView, ClientError> {
        let body = serde_json::to_vec(order).map_err(lost)?;
        let path = format!("/v1/jobs/{}/hand-over", escape(job));
        self.exchange(Method::POST, &path, body.into()).await
    }

    pub(crate) async fn detach(&self, job: &str) -> Result<JobView, ClientError> {
        let path = self.jobs_path(&format!("/{}/detach", escape(job)));
        self.exchange(Method::POST, &path, Bytes::new()).await
    }

    /// Opens a stream for the input of a job that was handed over, from this offset on.
    pub(crate) async fn input(&self, job: &str, from: u64) -> Result<Attached, ClientError> {
        let path = self.jobs_path(&format!("/{}/input?stdin={from}", escape(job)));
        self.upgrade(Method::POST, &path, Bytes::new()).await
    }

    /// Like [`Self::attach`] for a client with which the job does not end.
    pub(crate) async fn attach_to_output(
        &self,
        job: &str,
        next: Position,
        tail: Option<u64>,
    ) -> Result<Attached, ClientError> {
        let path = self.attach_path(job, next, tail) + "&only_output=true";
        self.upgrade(Method::POST, &path, Bytes::new()).await
    }

    pub(super) fn attach_path(&self, job: &str, next: Position, tail: Option<u64>) -> String {
        let mut path = self.jobs_path(&format!("/{}/attach?{}", escape(job), query(next)));
        if let Some(lines) = tail {
            path.push_str(&self.tail_query(lines));
        }
        if self.all_attempts {
            path.push_str("&all_attempts=true");
        }
        path
    }
}

impl Submit {
    /// Whether the job may start again after a failure, or after the loss of its node.
    pub(crate) const fn may_restart(&self) -> bool {
        self.retries.is_some() || self.contact_limit.is_some() || self.measures_share()
    }

    /// Whether the job has `--share` without a size.
    pub(crate) const fn measures_share(&self) -> bool {
        self.shared && self.gpu_memory_bytes.is_none()
    }
}
