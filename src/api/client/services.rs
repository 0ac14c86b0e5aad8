//! Lists services, and connects to them.

use bytes::Bytes;
use hyper::Method;

use super::versions::name_old_daemon;
use super::{Attached, Client, ClientError, escape, lost};
use crate::api::ApiError;
use crate::api::services::ServiceView;
use crate::model::service_call::Intent;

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
        let Some((newest, older)) = versions.split_last() else { return Err(ambiguous) };
        // A replaced version leaves the list before its job has ended.
        let mut jobs = self.listed_anywhere().await.unwrap_or_default();
        jobs.retain(|job| job.name == name && job.owner == newest.owner && !job.state.is_ended());
        if jobs.iter().any(|job| job.details.service.is_none()) {
            return Err(ambiguous);
        }
        let is_replaced =
            |old: &ServiceView| old.state == "stopping" || newest.proven && old.replicas_ready == 0;
        match older.iter().all(is_replaced) {
            true => Ok(newest.job.clone()),
            false => {
                Err(ambiguous.hint(format!("{} is the new version of this service", newest.job)))
            }
        }
    }

    /// Opens a connection to a service. Waits while that starts.
    pub(crate) async fn call(
        &self,
        service: &ServiceView,
        intent: Intent,
    ) -> Result<Attached, ClientError> {
        let query = serde_urlencoded::to_string(intent).map_err(lost)?;
        let path =
            format!("/v1/services/{}/{}?{query}", escape(&service.owner_id), escape(&service.name));
        self.upgrade(Method::POST, &path, Bytes::new()).await
    }
}
