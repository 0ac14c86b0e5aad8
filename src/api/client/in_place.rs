//! Asks which nodes could run a job in the directory in which it is submitted.

use hyper::Method;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Client, ClientError, lost};
use crate::api::Submit;

/// `POST /v1/in-place`. The caller has created the file `.gpuvine-TOKEN` in the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct InPlace {
    /// The job, whose `chdir` is the directory.
    pub(crate) job: Submit,
    /// A random number. The name of the file has it in decimal digits.
    pub(crate) token: u64,
    /// The device and the inode of the directory. With them, a node that has found a file there in
    /// the last seconds is not asked again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inode: Option<[u64; 2]>,
}

/// The answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct InPlaceNodes {
    /// How many nodes could run the job at all, also those that are off.
    pub(crate) fitting: usize,
    /// The ids of those that see the file, and would run the job as the file's owner.
    pub(crate) seeing: Vec<String>,
}

impl Client {
    pub(crate) async fn in_place(&self, asked: &InPlace) -> Result<InPlaceNodes, ClientError> {
        let body = serde_json::to_vec(asked).map_err(lost)?;
        self.exchange(Method::POST, "/v1/in-place", body.into()).await
    }
}
