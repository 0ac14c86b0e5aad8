//! Explains a failed job to its owner: its last error line, and what to do next.

pub(crate) mod error_line;
mod gpu_memory;
mod missing_program;

use serde::Serialize;
use tokio::time::timeout;

use super::history::advice;
use super::inference::differences;
use super::transcript::{Line, last_lines};
use crate::api::client::Client;
use crate::api::{JobStatus, JobView};
use crate::model::array::Indexes;
use crate::model::time::Duration;

/// How many lines of each stream are read. torchrun prints a long summary after the error.
pub(crate) const LINES: u64 = 150;

/// The exit codes of a task that a time limit, SIGKILL or SIGTERM has ended. Its output cannot
/// name that cause.
const STOPPED: [i32; 3] = [124, 137, 143];

/// How long an explanation may wait for other nodes.
const READ_WITHIN: Duration = Duration::from_secs(2);

/// How often `top` and the page ask nodes that do not answer in time.
const LOOK_UPS_MAX: usize = 2;

/// What is known about a failure besides the job's state.
#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Diagnosis {
    /// The line of the output that names the error, or else its last line.
    pub(crate) last_error: Option<String>,
    /// The element or the node rank that has printed that line.
    pub(crate) last_error_of: Option<u32>,
    /// What the user can do.
    pub(crate) hint: Option<String>,
    /// Whether the job's node has not sent the output in time.
    #[serde(skip)]
    has_timed_out: bool,
}

impl Diagnosis {
    /// What the output of a job says. The hint is set only if that output names a cause.
    pub(crate) async fn of_output(job: &JobView, client: &Client) -> Self {
        let Some((task, part)) = failed_task(job) else { return Self::default() };
        let read = timeout(READ_WITHIN, Box::pin(last_lines(&task, LINES, client))).await;
        let Ok(Ok((task, lines))) = read else {
            return Self { has_timed_out: read.is_err(), ..Self::default() };
        };

        let was_stopped = task.exit_code.is_some_and(|code| STOPPED.contains(&code));
        let last_error = if was_stopped { None } else { error_line::find(&lines) };
        let is_out_of_memory = last_error.as_ref().is_some_and(|error| {
            gpu_memory::has_run_out(error.later.as_ref().unwrap_or(&error.line))
        });
        let hint = if is_out_of_memory && job.gpus_needed > 0 {
            Some(gpu_memory::hint(job, &task, client).await)
        } else {
            let output: Vec<String> = lines.iter().map(Line::plain).collect();
            let output = output.join("\n");
            differences::hint(job, &output)
                .or_else(|| differences::slurm_hint(job, &output))
                .or_else(|| missing_program::hint(&task, &output))
        };
        let last_error_of = last_error.as_ref().and(part);
        let last_error = last_error.map(|error| error.to_string());
        Self { last_error, last_error_of, hint, has_timed_out: false }
    }

    /// The same, but without a known cause the hint says how to repeat the job.
    pub(crate) async fn of(job: &JobView, client: &Client) -> Self {
        let mut diagnosis = Self::of_output(job, client).await;
        if diagnosis.hint.is_none() {
            diagnosis.hint = advice::after_failure(job, client).await;
        }
        diagnosis
    }

    /// Like [`Self::of`], for a view that is open for long: asks the home for the job, and tries
    /// once more if a node has not answered in time. `None` if the home does not send the job.
    pub(crate) async fn look_up(id: &str, client: &Client) -> Option<(JobView, Self)> {
        let mut found = None;
        for _ in 0..LOOK_UPS_MAX {
            let Ok(job) = timeout(READ_WITHIN, Box::pin(client.find(id))).await else { continue };
            let (_, job) = job.ok()?;
            let diagnosis = Self::of(&job, client).await;
            let (_, diagnosis) = found.insert((job, diagnosis));
            if !diagnosis.has_timed_out {
                break;
            }
        }
        found
    }

    /// The error line with its origin, such as `element 7: KeyError: 'lr'`.
    pub(crate) fn error_line(&self, job: &JobView) -> Option<String> {
        let line = self.last_error.as_ref()?;
        Some(match self.last_error_of {
            Some(rank) if job.gang.is_some() => format!("node {rank}: {line}"),
            Some(index) => format!("element {index}: {line}"),
            None => line.clone(),
        })
    }
}

/// Whether the output of a job, or of one of its elements, may name an error.
pub(crate) fn has_failed_task(job: &JobView) -> bool {
    failed_task(job).is_some()
}

/// The id of the task whose output explains the failure, and its index or rank if it has one.
pub(crate) fn failed_task(job: &JobView) -> Option<(String, Option<u32>)> {
    let part = match (&job.array, &job.gang) {
        // The state of a service explains the failures of its replicas.
        _ if job.details.service.is_some() => return None,
        (Some(array), _) => {
            let failed = array.failures.iter().filter(|failure| failure.exit_code.is_some());
            // A list may have more ranges than one array can. The first range is the lowest.
            let first = failed.filter_map(|failure| failure.indexes.split(',').next());
            let indexes = first.filter_map(|range| range.parse::<Indexes>().ok());
            indexes.map(|indexes| indexes.min()).min()?
        }
        _ if job.state != JobStatus::Failed => return None,
        (None, Some(gang)) => gang.failed.unwrap_or(0),
        (None, None) => return Some((job.id.clone(), None)),
    };
    Some((format!("{}.{part}", job.id), Some(part)))
}
