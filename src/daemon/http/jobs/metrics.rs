//! Requests for the metrics of a job. The nodes of its attempts read them.

use axum::extract::{ConnectInfo, Path, Query, State};
use futures::future::join_all;
use tokio::time::timeout;

use super::find_with_output;
use crate::api::ApiError;
use crate::api::client::{Metrics, MetricsQuery};
use crate::api::json::Json;
use crate::core::node::snapshot::{ElementSnapshot, JobSnapshot};
use crate::daemon::executor::metrics::{MetricsAnswer, MetricsRequest};
use crate::daemon::files::ToStage;
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::Request;
use crate::metrics::curves;
use crate::model::text::{printable, shorten};
use crate::model::time::Duration;

/// How long a node may take to accept the request, and to read a large log.
const ACCEPTS_WITHIN: Duration = Duration::from_secs(3);
const READS_WITHIN: Duration = Duration::from_mins(2);

/// Most earlier attempts whose nodes are asked.
const EARLIER_MAX: usize = 16;

pub(in crate::daemon::http) async fn metrics(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(MetricsQuery { points }): Query<MetricsQuery>,
) -> Result<Json<Metrics>, ApiError> {
    let job = find_with_output(&api, &peer, job).await?.job;
    let _place = api.reader()?;
    let mut attempts = Vec::new();
    for earlier in &job.earlier[job.earlier.len().saturating_sub(EARLIER_MAX)..] {
        let attempt = Some(earlier.attempt.0);
        attempts.extend(match job.element {
            Some(ElementSnapshot { array, index, .. }) => {
                let found = api.ask(|reply| Request::Element { array, index, attempt, reply });
                found.await?.ok().map(|found| found.job)
            }
            None => job.at_end_of(earlier.attempt.0),
        });
    }
    attempts.push(job);

    let answers = join_all(attempts.iter().map(|attempt| ask(&api, attempt))).await;
    let missing = answers.iter().rev().find_map(|answer| answer.as_ref().err().cloned());
    let mut curves = curves(answers.into_iter().flatten().collect());
    curves.iter_mut().for_each(|curve| curve.thin(points.unwrap_or(usize::MAX)));
    Ok(Json(Metrics { curves, missing }))
}

/// The series of one attempt. A job on several nodes has those of its first node.
async fn ask(api: &Api, job: &JobSnapshot) -> MetricsAnswer {
    let Some(node) = job.started_on() else { return Ok(Vec::new()) };
    let request = ToStage::Metrics(MetricsRequest {
        task: job.task,
        secret: job.secret,
        index: job.element.map(|element| element.index),
        from: job.element.map(|element| element.output_from).unwrap_or_default(),
        to: job.element.and_then(|element| element.output_to),
        number: job.element.and_then(|element| element.number),
    });
    let accepted = async {
        let mut ends = api.streams.executor.ask_stage(node.id, &request).await.ok()?;
        ends.0.message::<()>().await.ok().map(|()| ends)
    };
    let Ok(Some((mut reader, _writer))) = timeout(ACCEPTS_WITHIN, accepted).await else {
        return Err(format!("{} does not answer, or has a version before 0.5", node.name));
    };
    match timeout(READS_WITHIN, reader.message::<MetricsAnswer>()).await {
        Ok(Ok(answer)) => answer.map_err(|why| shorten(printable(&why), 200)),
        _ => Err(format!("{} has not finished reading the output", node.name)),
    }
}
