//! Lists services, and connects to them.

use bytes::Bytes;
use hyper::Method;

use super::versions::name_old_daemon;
use super::{Attached, Client, ClientError, escape, lost};
use crate::api::ApiError;
use crate::api::services::ServiceView;
use crate::model::service_call::Purpose;

impl Client {
    /// All versions of all services. With `live`, the daemon asks their homes first.
    pub(crate) async fn services(&self, live: bool) -> Result<Vec<ServiceView>, ClientError> {
        self.get(&format!("/v1/services?live={live}")).await.map_err(name_old_daemon)
    }

    /// The job that an ambiguous name means, if the others are versions that it has replaced.
    pub(super) async fn remaining_version(
        &self,
        name: &str,
        ambiguous: ApiError,
    ) -> Result<String, ApiError> {
        let mut versions = self.services(false).await.unwrap_or_default();
        versions.retain(|version| version.own && version.name == name);
        match &versions[..] {
            [] | [_] => Err(ambiguous),
            [older @ .., newest] if older.iter().all(|old| old.state == "stopping") => {
                Ok(newest.job.clone())
            }
            [.., newest] => {
                Err(ambiguous.hint(format!("{} is the new version of this service", newest.job)))
            }
        }
    }

    /// Opens a connection to a service. Waits while that starts.
    pub(crate) async fn call(
        &self,
        service: &ServiceView,
        purpose: Purpose,
    ) -> Result<Attached, ClientError> {
        let query = serde_urlencoded::to_string([("purpose", purpose)]).map_err(lost)?;
        let path =
            format!("/v1/services/{}/{}?{query}", escape(&service.owner_id), escape(&service.name));
        self.upgrade(Method::POST, &path, Bytes::new()).await
    }
}
