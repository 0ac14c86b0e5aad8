//! `gpuvine cancel`

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::{Client, ClientError};
use crate::api::{Code, JobReason, JobStatus, JobView};
use crate::client::progress::Notice;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine cancel 3f9k")]
pub(crate) struct Args {
    /// Job ids, the first characters of job ids, job numbers or names. On your own machine, this
    /// also ends what jobs of others run there. An admin can cancel any job by its id
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<String>,
    /// Send SIGKILL immediately, without a grace period
    #[arg(long)]
    now: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let request = async |job: &str| {
        let what = || format!("waiting for the nodes that store job {job}");
        Notice::new(printer, false).during(what, cancel(client, job, args.now)).await
    };
    change(&args.jobs, printer, request).await
}

/// Cancels a job at its home, or else ends its tasks where the user may.
pub(super) async fn cancel(client: &Client, job: &str, now: bool) -> Result<JobView, ClientError> {
    match client.at_home(job, async |home, job| home.cancel(job, now).await).await {
        // It may be somebody else's, or its home may be gone.
        Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => {
            client.end_tasks_anywhere(job, now).await.ok_or_else(|| error.into())
        }
        // Its task may still be running.
        Ok(lost) if lost.state == JobStatus::Lost => {
            Ok(client.end_tasks_anywhere(&lost.id, now).await.unwrap_or(lost))
        }
        result => result,
    }
}

/// Changes each of these jobs, and prints their states.
pub(super) async fn change(
    jobs: &[String],
    printer: &Printer,
    request: impl AsyncFn(&str) -> Result<JobView, ClientError>,
) -> Result<Exit, Failure> {
    let (mut views, mut failed) = (Vec::new(), None);
    // Continue after an error: the other jobs must still be changed.
    for job in jobs {
        match request(job).await {
            Ok(view) => views.push(view),
            Err(error) => {
                let failure = Failure::from(error);
                if let Some(earlier) = failed.replace(failure) {
                    printer.error(&earlier);
                }
            }
        }
    }
    // With --json there is exactly one value: the error, or the list of changed jobs.
    if !(views.is_empty() || printer.json && failed.is_some()) {
        printer.value(&views, |views| {
            let line = |job: &JobView| match &job.cause {
                Some(JobReason::Cancelling) => format!("{} cancelling", job.id),
                Some(JobReason::Held) => format!("{} held", job.id),
                Some(JobReason::Unreachable { cancelled: true, .. }) => {
                    format!("{} {}", job.id, job.reason.as_deref().unwrap_or_default())
                }
                _ if job.state.is_ended() && job.state != JobStatus::Cancelled => {
                    format!("{} had already ended: {}", job.id, job.state)
                }
                _ => format!("{} {}", job.id, job.state),
            };
            views.iter().map(line).collect::<Vec<_>>().join("\n")
        })?;
    }
    failed.map_or(Ok(Exit::Done), Err)
}
