//! The git commits of jobs' projects, and later edits.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Attached, Client, ClientError, Method, escape, lost};

/// `PUT` and `GET /v1/jobs/{job}/revision`: from which git commit a job was submitted, and what was
/// not committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revision {
    /// The id of the commit.
    pub commit: String,
    /// The uncommitted changes of files that git knows, as `git diff` prints them.
    pub diff: String,
    /// Whether the end of `diff` is missing, because it is too long.
    #[serde(default)]
    pub is_cut: bool,
    /// The first files that git did not know.
    #[serde(default)]
    pub untracked: Vec<String>,
}

/// `PUT` and `GET /v1/jobs/{job}/edited`: when `gpuvine sync` has changed the code of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Edited {
    /// The time of the first edit, such as `2027-01-01T12:00:00Z`.
    pub(crate) first: String,
    /// The time of the last edit.
    pub(crate) last: String,
}

impl Client {
    pub(crate) async fn keep_edited(&self, job: &str, edited: &Edited) -> Result<(), ClientError> {
        let body = serde_json::to_vec(edited).map_err(lost)?;
        let path = self.jobs_path(&format!("/{}/edited", escape(job)));
        self.exchange(Method::PUT, &path, body.into()).await
    }

    /// Connects to the home of a job, which keeps edits for the job's next start.
    pub(crate) async fn edits(
        &self,
        job: &str,
        running: Option<u64>,
    ) -> Result<Attached, ClientError> {
        let query = running.map(|attempt| format!("?running={attempt}")).unwrap_or_default();
        let path = self.jobs_path(&format!("/{}/edits{query}", escape(job)));
        self.upgrade(Method::POST, &path, bytes::Bytes::new()).await
    }

    pub(crate) async fn edited(&self, job: &str) -> Result<Option<Edited>, ClientError> {
        self.get(&self.jobs_path(&format!("/{}/edited", escape(job)))).await
    }

    /// Keeps the revision with a job of this node.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn keep_revision(&self, job: &str, revision: &Revision) -> Result<(), ClientError> {
        let body = serde_json::to_vec(revision).map_err(lost)?;
        let path = self.jobs_path(&format!("/{}/revision", escape(job)));
        self.exchange(Method::PUT, &path, body.into()).await
    }

    /// The revision of a job. `None` if it has none, or if it is on the node that submitted it.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn revision(&self, job: &str) -> Result<Option<Revision>, ClientError> {
        self.get(&self.jobs_path(&format!("/{}/revision", escape(job)))).await
    }
}
