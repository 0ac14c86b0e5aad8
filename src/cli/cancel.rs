//! `gpuvine cancel`

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::{CANCELLED_MAX, Cancellation, Client, ClientError};
use crate::api::{Code, JobReason, JobStatus, JobView, messages};
use crate::client::progress::{Notice, Progress as _, Question};
use crate::client::user;
use crate::clock;
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::time::Duration;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine cancel 3f9k\n  gpuvine cancel --all")]
pub(crate) struct Args {
    /// Job ids, the first characters of job ids, job numbers or names. On your own machine, this
    /// also ends what jobs of others run there. An admin can cancel any job by its id
    #[arg(required_unless_present = "all", value_name = "JOB")]
    jobs: Vec<String>,
    /// Cancel all your waiting and running jobs, after a question. Services keep running
    #[arg(long, conflicts_with = "jobs")]
    all: bool,
    /// With --all, do not ask
    #[arg(short, long)]
    yes: bool,
    /// Send SIGKILL immediately, without a grace period
    #[arg(long)]
    now: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    if !args.all {
        return report(cancel_each(client, &args.jobs, args.now, printer).await, printer);
    }
    let (jobs, missing) = own_jobs(client, printer).await?;
    if jobs.is_empty() {
        printer.value(&jobs, |_| "found no waiting or running job of yours".into())?;
    } else if args.yes || confirm(&jobs, printer)? {
        let ids: Vec<String> = jobs.into_iter().map(|job| job.id).collect();
        report(cancel_each(client, &ids, args.now, printer).await, printer)?;
    } else {
        printer.message("no job was cancelled");
        return Ok(Exit::Failed);
    }
    if missing.is_empty() {
        return Ok(Exit::Done);
    }
    printer.message(&format!("some jobs may not be cancelled: {}", messages::list(missing)));
    Ok(Exit::Failed)
}

/// The user's unfinished jobs without services, and why some may be missing. Waiting and later jobs
/// come first, so that none of them starts because another one was cancelled.
async fn own_jobs(
    client: &Client,
    printer: &Printer,
) -> Result<(Vec<JobView>, Vec<String>), ClientError> {
    let (mut jobs, missing) = user::jobs(client).await?;
    jobs.retain(|job| !job.state.is_ended());
    let services = jobs.extract_if(.., |job| job.details.service.is_some());
    let services: BTreeSet<String> = services.map(|job| job.name).collect();
    if !services.is_empty() {
        printer.message(&format!(
            "your services keep running: {}; to end one: gpuvine services stop NAME",
            messages::list(services)
        ));
    }
    jobs.order_by_cached_key(|job| {
        Reverse((job.state == JobStatus::Waiting, job.submitted.clone()))
    });
    Ok((jobs, missing))
}

fn confirm(jobs: &[JobView], printer: &Printer) -> Result<bool, Failure> {
    let names = messages::list(jobs.iter().rev().map(|job| &job.name));
    let what = match jobs.len() {
        1 => format!("1 job ({names})"),
        count => format!("{count} jobs ({names})"),
    };
    let answer = printer.ask(&Question::required(format!("cancel {what}?")));
    answer.ok_or_else(|| Failure::usage(format!("to cancel {what} without a question, add --yes")))
}

/// Cancels jobs in their order, with as few requests as possible.
async fn cancel_each(
    client: &Client,
    jobs: &[String],
    now: bool,
    printer: &Printer,
) -> Vec<Result<JobView, ClientError>> {
    let mut results = Vec::new();
    while let Some(rest @ [first, ..]) = jobs.get(results.len()..) {
        let what = || format!("waiting for the nodes that store job {first}");
        results.extend(
            Notice::new(printer, false).during(what, cancel_first(client, rest, now)).await,
        );
    }
    results
}

/// Cancels the first of these jobs, and as many of the next ones as the same request can.
async fn cancel_first(
    client: &Client,
    jobs: &[String],
    now: bool,
) -> Vec<Result<JobView, ClientError>> {
    // A name or the start of an id may mean a job of another node.
    let ids = jobs.iter().take(CANCELLED_MAX).take_while(|job| job.parse::<JobId>().is_ok());
    let ids: Vec<String> = ids.cloned().collect();
    // An earlier daemon does not know this request.
    let answers = match ids.len() {
        0 | 1 => Vec::new(),
        _ => client.cancel_many(ids, now).await.unwrap_or_default(),
    };
    let mut results = Vec::new();
    let count = answers.len().max(1);
    let mut answers = answers.into_iter();
    for job in jobs.iter().take(count) {
        results.push(match answers.next() {
            Some(Cancellation::Job(view)) if view.state != JobStatus::Lost => Ok(view),
            Some(Cancellation::Error(error)) if !error.is(Code::NoSuchJob) => Err(error.into()),
            _ => cancel(client, job, now).await,
        });
    }
    results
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
    let mut results = Vec::new();
    // Continue after an error: the other jobs must still be changed.
    for job in jobs {
        results.push(request(job).await);
    }
    report(results, printer)
}

/// Set if a job has already run longer than this time limit; 0 means no limit. The running elements
/// of an array keep their old limit.
pub(super) fn overrun(job: &JobView, limit_secs: u64) -> Option<String> {
    if limit_secs == 0 || job.state != JobStatus::Running || job.array.is_some() {
        return None;
    }

    let started = humantime::parse_rfc3339(job.started.as_deref()?).ok()?;
    let started = started.duration_since(UNIX_EPOCH).ok()?;
    let ran_secs = Duration::from_millis(clock::wall().0).saturating_sub(started).as_secs();
    let [ran, limit] =
        [ran_secs, limit_secs].map(|secs| humantime::format_duration(Duration::from_secs(secs)));
    (ran_secs >= limit_secs).then(|| format!("it has run for {ran}, and the time limit is {limit}"))
}

/// Prints the states of changed jobs, and why others were not changed.
fn report(results: Vec<Result<JobView, ClientError>>, printer: &Printer) -> Result<Exit, Failure> {
    let (mut views, mut failed) = (Vec::new(), None);
    for result in results {
        match result {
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
                _ => match job.details.time_limit_secs.and_then(|secs| overrun(job, secs)) {
                    Some(why) => format!("{} ends now: {why}", job.id),
                    None => format!("{} {}", job.id, job.state),
                },
            };
            views.iter().map(line).collect::<Vec<_>>().join("\n")
        })?;
    }
    failed.map_or(Ok(Exit::Done), Err)
}
