//! The metrics of a job.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Client, ClientError, escape};
use crate::metrics::Curve;

/// `GET /v1/jobs/{job}/metrics`
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Metrics {
    /// The loss of the training comes first.
    pub(crate) curves: Vec<Curve>,
    /// Why the values of an attempt are missing.
    pub(crate) missing: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MetricsQuery {
    /// Most points of each curve. `last`, `min` and `max` are about all values.
    pub(crate) points: Option<usize>,
}

impl Client {
    pub(crate) async fn metrics(&self, job: &str, points: usize) -> Result<Metrics, ClientError> {
        self.get(&self.jobs_path(&format!("/{}/metrics?points={points}", escape(job)))).await
    }
}
