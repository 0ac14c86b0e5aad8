//! Requests about the whole mesh: its picture, its jobs, its events and its past.

use hyper::body::Incoming;
use hyper::{Request, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::connection::read_at_most;
use super::versions::name_old_daemon;
use super::{Bytes, Client, ClientError, escape, lost};
use crate::api::all_jobs::{AllJobs, AllJobsQuery};
use crate::api::events::{Events, EventsQuery};
use crate::api::history::{History, HistoryQuery, Usage, UsageQuery};
use crate::api::mesh::{JobPage, JobsQuery, MeshJob, MeshQuery, MeshView, SilentNode};
use crate::api::{Code, JobView};

/// Largest list of all jobs in bytes; enough for those that a daemon can list.
const ALL_JOBS_MAX: usize = 512 * 1024 * 1024;

impl Client {
    /// All nodes and GPUs. With the `version` of the last answer, this waits for a change.
    #[doc(hidden)]
    pub async fn mesh(&self, after: Option<u64>) -> Result<MeshView, ClientError> {
        self.query("/v1/mesh", &MeshQuery { after }).await
    }

    /// One page of the jobs of all homes.
    #[doc(hidden)]
    pub async fn mesh_jobs(&self, query: &JobsQuery) -> Result<JobPage, ClientError> {
        self.query("/v1/mesh/jobs", query).await
    }

    /// Shows each job of the mesh that has not ended, or has since that time. Returns the homes
    /// whose jobs are old or missing.
    pub(crate) async fn visit_jobs(
        &self,
        since: Option<String>,
        visit: impl FnMut(&JobView),
    ) -> Result<Vec<SilentNode>, ClientError> {
        let query = serde_urlencoded::to_string(AllJobsQuery { since }).map_err(lost)?;
        let path = format!("/v1/mesh/all-jobs?{query}");
        let ask = async |it: &Self| read_at_most(ALL_JOBS_MAX, it.get_raw(&path).await?).await;
        let answer = self.until_answered(ask).await?;
        let all: AllJobs = serde_json::from_slice(&answer).map_err(lost)?;
        all.visit(visit).map_err(lost)?;
        Ok(all.silent)
    }

    /// One job of any home, by its id or the start of it, its number or its name.
    #[doc(hidden)]
    pub async fn mesh_job(&self, job: &str) -> Result<MeshJob, ClientError> {
        if job.is_empty() {
            return Err(Code::NoSuchJob.error("the name of the job is empty").into());
        }
        self.get(&format!("/v1/mesh/jobs/{}", escape(job))).await.map_err(name_old_daemon)
    }

    /// The events after a cursor.
    #[doc(hidden)]
    pub async fn events(&self, query: &EventsQuery) -> Result<Events, ClientError> {
        self.query("/v1/events", query).await
    }

    /// The load of GPUs in the past, and who had them.
    #[doc(hidden)]
    pub async fn history(&self, query: &HistoryQuery) -> Result<History, ClientError> {
        self.query("/v1/mesh/history", query).await
    }

    /// Who has used how much.
    #[doc(hidden)]
    pub async fn usage(&self, query: &UsageQuery) -> Result<Usage, ClientError> {
        self.query("/v1/mesh/usage", query).await
    }

    /// Sends a GET request for a path with its query, and returns the answer unread.
    pub(crate) async fn get_raw(&self, path: &str) -> Result<Response<Incoming>, ClientError> {
        self.send(Request::get(path), Bytes::new()).await.map_err(name_old_daemon)
    }

    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &impl Serialize,
    ) -> Result<T, ClientError> {
        let query = serde_urlencoded::to_string(query).map_err(lost)?;
        self.get(&format!("{path}?{query}")).await.map_err(name_old_daemon)
    }
}
