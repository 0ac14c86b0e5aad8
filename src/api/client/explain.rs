//! Where a job would run if it were submitted now.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Client, ClientError, Method, lost};
use crate::api::{CommandLine, Submit};

/// `POST /v1/explain`: how a submission is understood, and which nodes it would get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explained {
    /// The submission, always in the same form.
    #[schema(value_type = Object)]
    pub command_line: CommandLine,
    /// The living nodes that run tasks, the best first.
    pub nodes: Vec<ExplainedNode>,
}

/// One of those nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExplainedNode {
    /// Its name.
    pub name: String,
    /// Whether the job would run there.
    pub chosen: bool,
    /// The indexes of the GPUs that it could get there now.
    pub gpus: Vec<u32>,
    /// Why, or why not, for the user.
    pub why: String,
}

impl Client {
    /// Asks where a job would run. Submits nothing.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn explain(&self, submit: &Submit) -> Result<Explained, ClientError> {
        let body = serde_json::to_vec(submit).map_err(lost)?;
        self.exchange(Method::POST, "/v1/explain", body.into()).await
    }
}
