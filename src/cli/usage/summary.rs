//! The line that says how well a job has used its GPUs.

use futures::{StreamExt as _, stream};
use tokio::time::timeout;

use super::{DAY_MILLIS, percent};
use crate::api::client::Client;
use crate::api::history::{UsageBy, UsageQuery, UsageRow};
use crate::api::{JobView, messages};
use crate::cli::output::Printer;
use crate::core::scheduler::sharing::runs_per_gpu;
use crate::model::time::{Duration, WallTime};

/// A shorter job has too few samples for a summary, and its end must not be delayed.
const SUMMARY_FROM_SECS: u64 = 20;

/// How long the end of a command waits for summaries.
const SUMMARY_WITHIN: Duration = Duration::from_secs(1);

/// Summaries that are requested at once.
const AT_ONCE: usize = 8;

/// The idle share from which GPUs count as mostly idle.
const MOSTLY_IDLE: f64 = 0.5;
/// A shorter wait is not worth a hint.
const WAITED_FROM_SECS: f64 = 5.0;
/// A lower peak is the driver's own memory: the runs have not used their GPUs.
const PEAK_FROM_BYTES: u64 = 256 << 20;

/// One line on how well the job with this id has used its GPUs. `None` if nothing was measured, or
/// the daemon cannot say.
pub(in crate::cli) async fn summary(client: &Client, job: &str) -> Option<String> {
    summary_of(client, UsageQuery { job: Some(job.into()), ..UsageQuery::default() })
        .await
        .map(|summary| summary.line)
}

struct Summary {
    line: String,
    sum: UsageRow,
}

/// The same for a known job. Without its time and node, a daemon that is not its home would have
/// all nodes read their whole history.
async fn summary_of_ended(client: &Client, job: &JobView) -> Option<Summary> {
    let submitted: WallTime = job.submitted.as_ref()?.parse().ok()?;
    let has_one_node = job.array.is_none() && job.gang.is_none() && job.earlier.is_empty();
    let query = UsageQuery {
        job: Some(job.id.clone()),
        // The clock of its node may be behind that of its home.
        since: Some(WallTime(submitted.0.saturating_sub(DAY_MILLIS)).to_string()),
        node: job.node.clone().filter(|_| has_one_node),
        ..UsageQuery::default()
    };
    summary_of(client, query).await
}

async fn summary_of(client: &Client, query: UsageQuery) -> Option<Summary> {
    let usage = client.usage(&UsageQuery { by: UsageBy::Job, ..query }).await.ok()?;
    let mut sum = UsageRow::default();
    usage.rows.iter().for_each(|row| sum.add(row));
    let line = describe(&sum)?;
    let line = match messages::list(usage.silent.iter().map(|node| &node.name)) {
        names if names.is_empty() => line,
        names => format!("{line}; without the figures of {names}"),
    };
    Some(Summary { line, sum })
}

/// What `--share` would have done for an array whose elements have waited for GPUs.
fn share_hint(job: &JobView, used: &UsageRow) -> Option<String> {
    let has_waited = job.array.is_some() && used.wait_max_secs >= WAITED_FROM_SECS;
    let peak = used.memory_peak_bytes.filter(|peak| *peak >= PEAK_FROM_BYTES)?;
    let load = (used.utilization()? * 100.0).ceil() as u64;
    let runs = runs_per_gpu(peak, load, used.memory_bytes?);
    (has_waited && job.details.service.is_none() && runs > 1).then(|| {
        format!("its runs have waited for GPUs: with --share, up to {runs} would run on each GPU")
    })
}

fn describe(row: &UsageRow) -> Option<String> {
    let (idle, utilization) = (row.idle_share()?, percent(row.utilization()?));
    let load = match idle >= MOSTLY_IDLE {
        true => format!("mostly idle ({} of the time), {utilization} utilization", percent(idle)),
        false => format!("{utilization} utilization, idle {} of the time", percent(idle)),
    };
    let memory = match (row.memory_peak_bytes, row.memory_bytes) {
        (Some(peak), Some(all)) if all > 0 => {
            format!(", peak memory {} of {}", messages::gib(peak), messages::gib(all))
        }
        _ => String::new(),
    };
    Some(format!("{load}{memory}"))
}

/// Prints the summary of each of these jobs that has ended after it had GPUs for long enough.
pub(in crate::cli) async fn tell(client: &Client, jobs: &[JobView], printer: &Printer) {
    if !jobs.iter().any(deserves_summary) {
        return;
    }
    let ask = async |job: &JobView| {
        let Summary { line, sum } = summary_of_ended(client, job).await?;
        let used = format!("GPU use of job {}: {line}", job.id);
        Some([used].into_iter().chain(share_hint(job, &sum)).collect::<Vec<_>>())
    };
    let print = async {
        let asked = jobs.iter().filter(|job| deserves_summary(job)).map(ask);
        let mut lines = stream::iter(asked).buffered(AT_ONCE);
        while let Some(line) = lines.next().await {
            line.iter().flatten().for_each(|line| printer.message(line));
        }
    };
    // Boxed, because a large future delays the start of `gpuvine run`.
    let _ = timeout(SUMMARY_WITHIN, Box::pin(print)).await;
}

/// The summary of a job that has ended after it had GPUs for long enough, if it comes in time.
pub(in crate::cli) async fn of_long_job(client: &Client, job: &JobView) -> Option<String> {
    if !deserves_summary(job) {
        return None;
    }
    Some(timeout(SUMMARY_WITHIN, summary_of_ended(client, job)).await.ok()??.line)
}

fn deserves_summary(job: &JobView) -> bool {
    let time = |text: &Option<String>| text.as_ref()?.parse::<WallTime>().ok();
    let ran = time(&job.started).zip(time(&job.ended));
    let has_gpus = job.gpus_needed > 0 || !job.gpu_uuids.is_empty();
    // Nodes record the use of an array's tasks, each of which runs several elements.
    let is_whole = !job.id.contains('.');
    // The load of a shared GPU is that of all its jobs.
    let is_alone = job.gpu_share_bytes.is_none() && !job.details.measures_share;
    has_gpus
        && is_whole
        && is_alone
        && ran.is_some_and(|(start, end)| end.0 >= start.0 + SUMMARY_FROM_SECS * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_needs_measurements_and_names_idle_gpus() {
        let row = |measured_secs, idle_secs, busy_secs| UsageRow {
            measured_secs,
            idle_secs,
            busy_secs,
            ..UsageRow::default()
        };
        assert_eq!(describe(&row(0.0, 0.0, 0.0)), None);
        let idle = describe(&row(100.0, 75.0, 20.0)).unwrap();
        assert_eq!(idle, "mostly idle (75% of the time), 20% utilization");
        let busy = describe(&row(100.0, 4.0, 87.0)).unwrap();
        assert_eq!(busy, "87% utilization, idle 4% of the time");
    }
}
