//! The hint that names `gpuvine rerun` in messages about a failed job.

use tokio::time::timeout;

use super::Submission;
use super::graph::History;
use crate::api::client::Client;
use crate::api::{JobReason, JobStatus, JobView};
use crate::model::exit_status::ExitStatus;
use crate::model::memory_size;
use crate::model::task::Outcome;
use crate::model::time::Duration;

/// How long a hint may wait for other nodes.
const FOUND_WITHIN: Duration = Duration::from_secs(5);

/// How to repeat a job. `None` if it has not failed, or if `gpuvine rerun` could not help here.
pub(crate) async fn after_failure(job: &JobView, client: &Client) -> Option<String> {
    let has_failed = matches!(job.state, JobStatus::Failed | JobStatus::Lost | JobStatus::Rejected);
    let would_recur = matches!(
        job.cause,
        Some(
            JobReason::Infeasible { .. } | JobReason::MayNotSubmit | JobReason::NoDirectory { .. }
        )
    );
    if !has_failed || would_recur {
        return None;
    }
    after_end(job, client).await
}

/// How to repeat a job that has ended in any way. `None` if that is not possible here.
pub(crate) async fn after_end(job: &JobView, client: &Client) -> Option<String> {
    let whole = job.id.split('.').next()?;
    if !job.state.is_ended() || !can_repeat(whole) {
        return None;
    }
    let history = History::read();
    let latest = history.latest(whole);
    if latest != whole {
        return Some(format!("job {whole} was repeated as job {latest}"));
    }
    if job.state == JobStatus::Rejected {
        let obstacle = timeout(FOUND_WITHIN, Box::pin(history.obstacle(whole, client))).await;
        if let Some(first) = obstacle.ok()?.ok()? {
            return can_repeat(&first.id).then(|| with_dependents(&first));
        }
    }
    let what = match &job.array {
        Some(_) if job.state != JobStatus::Succeeded => "the failed elements",
        _ => "it",
    };
    Some(format!("to run {what} again: {}", command(job)))
}

/// How to repeat a job because of which others cannot start.
pub(crate) fn with_dependents(first: &JobView) -> String {
    format!("to run {} again, and the jobs that wait for it: {}", first.name, command(first))
}

/// Whether this account has the record from which a job, or an element of it, can be repeated.
pub(crate) fn can_repeat(id: &str) -> bool {
    let whole = id.split('.').next().unwrap_or(id);
    Submission::read(whole).is_some_and(|submission| submission.missing_job_file().is_none())
}

/// The command, with twice the time or memory if the job has run out of that.
fn command(job: &JobView) -> String {
    let time = |secs: u64| {
        let doubled = humantime::format_duration(Duration::from_secs(secs.saturating_mul(2)));
        format!(" --time {}", doubled.to_string().replace(' ', ""))
    };
    let mut failures = job.array.iter().flat_map(|array| &array.failures);
    let has_late_element =
        failures.any(|it| it.exit_code == Some(ExitStatus::TimeLimit.exit_code()));
    let memory = job.machine.memory_bytes;
    let option = match &job.cause {
        Some(
            JobReason::TimeLimit { secs, .. }
            | JobReason::Ended(Outcome::Failed { time_limit_secs: Some(secs), .. }),
        ) => time(*secs),
        Some(JobReason::Ended(Outcome::Failed { out_of_memory: true, .. })) => match memory {
            0 => " --mem SIZE".into(),
            _ => format!(" --mem {}", memory_size::text(memory.saturating_mul(2))),
        },
        _ if has_late_element => job.details.time_limit_secs.map(time).unwrap_or_default(),
        _ => String::new(),
    };
    format!("gpuvine rerun {}{option}", job.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_ran_out_of_memory_is_offered_more() {
        let cause = Some(JobReason::Ended(Outcome::out_of_memory(32 << 30)));
        let mut job = JobView { id: "3f9k".into(), cause, ..JobView::default() };
        assert_eq!(command(&job), "gpuvine rerun 3f9k --mem SIZE");
        job.machine.memory_bytes = 32 << 30;
        assert_eq!(command(&job), "gpuvine rerun 3f9k --mem 64G");
    }
}
