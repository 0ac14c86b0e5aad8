//! `gpuvine why`

use futures::future::{OptionFuture, join_all};
use serde::Serialize;

use super::exit::{Exit, Failure};
use super::latest::named_or_latest;
use super::output::Printer;
use super::stderr;
use crate::api::client::Client;
use crate::api::{JobReason, JobStatus, JobView, messages};
use crate::client::failure::Diagnosis;
use crate::client::when::with_local_times;
use crate::model::text::printable;

/// Most jobs whose output one command reads.
const DIAGNOSED_MAX: usize = 20;

/// Most hints that one command prints.
const HINTS_MAX: usize = 3;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine why 3f9k\n  gpuvine why         # your latest job")]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id [default: your latest job]
    #[arg(value_name = "JOB")]
    job: Option<String>,
}

/// What `--json` prints: the answer of the daemon, and what this command has found out.
#[derive(Serialize)]
pub(super) struct Diagnosed<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    #[serde(flatten)]
    diagnosis: Diagnosis,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let job = named_or_latest(args.job, client, printer).await?;
    let why = client.at_home(&job, async |home, job| home.why(job).await).await?;
    warn_if_expelled(std::slice::from_ref(&why.job), client, printer).await;

    let diagnosed = Diagnosed { answer: &why, diagnosis: Diagnosis::of(&why.job, client).await };
    let Diagnosed { diagnosis, .. } = &diagnosed;
    let text = in_lines(&with_local_times(&printable(&why.why)));
    let exit = printer.value(&diagnosed, |_| match diagnosis.error_line(&why.job) {
        Some(line) => format!("{text}\nlast error line: {}", printable(&line)),
        None => text,
    })?;
    if !printer.json
        && let Some(hint) = &diagnosis.hint
    {
        stderr::hint(hint);
    }
    Ok(exit)
}

/// If other jobs are in the way, gives each cause and each of those jobs a line of its own.
fn in_lines(why: &str) -> String {
    const HOLDER: &str = ", job ";

    if !why.starts_with("waits for ") || !why.contains(HOLDER) {
        return why.to_owned();
    }
    let (need, causes) = why.split_once(": ").unwrap_or((why, ""));
    let lines = causes.split("; ").map(|cause| match cause.split_once(HOLDER) {
        Some((node, holders)) => format!("\n  {node}\n    job {}", holders.replace(", ", "\n    ")),
        None => format!("\n  {cause}"),
    });
    format!("{need}:{}", lines.collect::<String>())
}

/// Adds a diagnosis to the first jobs that have not succeeded.
pub(super) async fn diagnose<'a>(
    jobs: &'a [JobView],
    client: &Client,
) -> Vec<Diagnosed<'a, JobView>> {
    let mut failures = 0;
    let diagnosed = jobs.iter().map(|job| {
        let has_failed = job.state != JobStatus::Succeeded;
        failures += usize::from(has_failed);
        let is_wanted = has_failed && failures <= DIAGNOSED_MAX;
        async move {
            let diagnosis = OptionFuture::from(is_wanted.then(|| Diagnosis::of(job, client))).await;
            Diagnosed { answer: job, diagnosis: diagnosis.unwrap_or_default() }
        }
    });
    join_all(diagnosed).await
}

/// Prints the error lines of jobs, and the first hints.
pub(super) fn tell(jobs: &[Diagnosed<'_, JobView>], printer: &Printer) {
    if printer.json {
        return;
    }

    let mut hints: Vec<&String> = Vec::new();
    for Diagnosed { answer: job, diagnosis } in jobs {
        if let Some(line) = diagnosis.error_line(job) {
            printer.message(&format!("last error line of job {}: {line}", job.id));
        }
        hints.extend(diagnosis.hint.as_ref().filter(|hint| !hints.contains(hint)));
    }
    hints.iter().take(HINTS_MAX).for_each(|hint| stderr::hint(hint));
}

/// On an expelled machine, all other nodes seem to be down.
pub(super) async fn warn_if_expelled(jobs: &[JobView], client: &Client, printer: &Printer) {
    let is_cut_off = |job: &JobView| {
        matches!(job.cause, Some(JobReason::NoMajority { .. } | JobReason::Unreachable { .. }))
    };
    if jobs.iter().any(is_cut_off) && client.is_expelled().await {
        printer.message(messages::EXPELLED_HERE);
    }
}
