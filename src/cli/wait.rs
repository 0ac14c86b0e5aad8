//! `gpuvine wait`

use std::path::Path;

use futures::future::{join_all, select_all, try_join_all};

use super::exit::{Exit, Failure};
use super::latest::named_or_latest;
use super::output::Printer;
use super::{usage, why};
use crate::api::client::{Client, ClientError, RESTARTS_WITHIN};
use crate::api::disk::OutputFollower;
use crate::api::{Code, DeliveryState, JobStatus, JobView, messages};
use crate::client::history::left_elements;
use crate::client::progress::Notice;
use crate::clock;
use crate::model::text::printable;
use crate::model::time::{Duration, Instant, parse_duration};
use crate::results::arrival::is_abandoned;
use crate::results::unnamed::tell_missing_files;

/// How long `wait` may still take after `--timeout`, to ask for the states and print them.
const TOLD_WITHIN: Duration = Duration::from_secs(5);

/// Jobs about whose files their nodes are asked at the same time.
const ASKED_AT_ONCE: usize = 16;

/// Shortest time between two requests.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The longest time between two questions for the results of a job that has ended.
const RESULTS_PAUSE: Duration = Duration::from_millis(100);

/// How long the file with the output of a job may take after its end.
const OUTPUT_WITHIN: Duration = Duration::from_mins(30);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine wait llama && gpuvine run -- python evaluate.py\n  gpuvine wait --any --timeout 5m small large\n\nThe exit code is that of the job. For several jobs it is 1 if any of them did not succeed. After --timeout it is 75."
)]
pub(crate) struct Args {
    /// The jobs: their names, numbers, or the starts of their ids [default: your latest job]
    #[arg(value_name = "JOB")]
    jobs: Vec<String>,
    /// Print only how the jobs have ended, and which of their files are not here
    #[arg(short, long)]
    quiet: bool,
    /// Return as soon as one of the jobs has ended, and print only that job
    #[arg(long)]
    any: bool,
    /// Stop waiting after this time, e.g. 90s or 5m; the jobs keep running
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
}

pub(crate) async fn run(
    mut args: Args,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let give_up_at = args.timeout.map(|limit| clock::now() + limit);
    if args.jobs.is_empty() {
        args.jobs.push(named_or_latest(None, client, printer).await?);
    }
    tokio::select! {
        exit = Box::pin(wait_and_tell(&args, give_up_at, client, printer)) => exit,
        () = clock::sleep_until(give_up_at.map(|at| at + TOLD_WITHIN)) => Ok(timed_out(printer)),
    }
}

fn timed_out(printer: &Printer) -> Exit {
    printer.message("--timeout has passed; the jobs continue, so you can wait again");
    Exit::Continues
}

async fn wait_and_tell(
    args: &Args,
    give_up_at: Option<Instant>,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let found = find_all(args, client, printer).await?;
    let ids: Vec<String> = found.iter().map(|(_, job)| job.id.clone()).collect();

    let mut ends = std::pin::pin!(ends(args, found, client));
    let (typed, jobs): (Vec<&String>, Vec<JobView>) = tokio::select! {
        biased;
        ends = &mut ends => ends?.into_iter().unzip(),
        () = clock::sleep_until(give_up_at) => {
            let jobs = try_join_all(ids.iter().map(async |id| client.find(id).await)).await?;
            let jobs: Vec<JobView> = jobs.into_iter().map(|(_, job)| job).collect();
            let is_over = |job: &JobView| job.state.is_ended() && !is_downloading(job);
            if !(jobs.iter().all(is_over) || args.any && jobs.iter().any(is_over)) {
                printer.value(&jobs, |jobs| lines(jobs))?;
                return Ok(timed_out(printer));
            }
            ends.await?.into_iter().unzip()
        }
    };

    let mut is_complete = true;
    for (typed, job) in typed.into_iter().zip(&jobs) {
        is_complete &= left_elements(typed, job).inspect(|left| printer.message(left)).is_none();
        is_complete &= output_written(client, job, printer).await;
    }
    let shown = if args.quiet && !printer.json { &[] } else { jobs.as_slice() };
    let diagnosed = why::diagnose(shown, client).await;
    printer.value(&diagnosed, |_| lines(&jobs))?;
    if !args.quiet {
        usage::tell(client, &jobs, printer).await;
    }
    for some in jobs.chunks(ASKED_AT_ONCE) {
        join_all(
            some.iter().map(|job| {
                tell_missing_files(client, &job.id, printer, args.quiet || jobs.len() > 1)
            }),
        )
        .await;
    }
    if !args.quiet {
        why::tell(&diagnosed, printer);
    }
    let is_good = |job: &JobView| job.state == JobStatus::Succeeded && !lacks_results(job);
    Ok(match jobs.as_slice() {
        jobs if !is_complete && jobs.iter().all(is_good) => Exit::Failed,
        // A cancelled job may have saved its results, and exited with 0.
        [job] if Exit::of(job) == Exit::Task(0) && lacks_results(job) => Exit::Failed,
        [job] => Exit::of(job),
        jobs if jobs.iter().all(is_good) => Exit::Done,
        _ => Exit::Failed,
    })
}

/// Finds all jobs. If a name is wrong, the other jobs are still awaited, because the next line of a
/// script may read their results. Such a mistake must not hide behind `--any` or `--timeout`.
async fn find_all(
    args: &Args,
    client: &Client,
    printer: &Printer,
) -> Result<Vec<(Client, JobView)>, ClientError> {
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for job in join_all(args.jobs.iter().map(|typed| find(client, typed))).await {
        match job {
            Ok(job) => found.push(job),
            Err(error) => errors.push(error),
        }
    }
    let Some(error) = errors.into_iter().next() else { return Ok(found) };

    if !args.any && args.timeout.is_none() {
        let ends = join_all(found.into_iter().map(|(home, job)| end_of(client, home, job)));
        Notice::new(printer, false)
            .during(|| format!("{error}; waiting for the other jobs"), ends)
            .await;
    }
    Err(error)
}

/// Waits for all jobs, or with `--any` for the first one. Returns each with its typed name.
async fn ends<'a>(
    args: &'a Args,
    found: Vec<(Client, JobView)>,
    client: &Client,
) -> Result<Vec<(&'a String, JobView)>, ClientError> {
    let waits = args.jobs.iter().zip(found).map(|(typed, (home, job))| {
        Box::pin(async move { end_of(client, home, job).await.map(|job| (typed, job)) })
    });
    if args.any {
        // There is at least one job.
        return Ok(vec![select_all(waits).await.0?]);
    }
    join_all(waits).await.into_iter().collect()
}

fn lines(jobs: &[JobView]) -> String {
    let line = |job: &JobView| {
        let line = messages::with_reason(&format!("{} {}", job.id, job.state), job);
        messages::results(job).into_iter().fold(line, |line, told| format!("{line}; {told}"))
    };
    jobs.iter().map(|job| printable(&line(job))).collect::<Vec<_>>().join("\n")
}

/// Whether results of a job were to come here, and not all have.
pub(super) fn lacks_results(job: &JobView) -> bool {
    use DeliveryState::{Failed, Late, Partial};
    matches!(job.results, Some(Late(_) | Partial(_) | Failed(_))) || is_abandoned(job)
}

/// Waits for the end of a job, and for its results if they are on their way. Also across restarts
/// of its home and of this node's daemon.
pub(super) async fn ended(client: &Client, job: &str) -> Result<JobView, ClientError> {
    let (home, job) = find(client, job).await?;
    end_of(client, home, job).await
}

/// Returns the home of a job, and the job.
async fn find(client: &Client, typed: &str) -> Result<(Client, JobView), ClientError> {
    client.until_answered(async |client| client.find(typed).await).await
}

/// Uses only the id of the job, because its name may mean another job later.
async fn end_of(
    client: &Client,
    mut home: Client,
    mut job: JobView,
) -> Result<JobView, ClientError> {
    let mut answered = clock::now();
    let mut results_pause = RESULTS_PAUSE / 16;
    while !job.state.is_ended() || is_downloading(&job) {
        let asked = clock::now();
        match home.wait(&job.id).await {
            Ok(now) => (job, answered) = (now, clock::now()),
            // Another node may be its home now.
            Err(ClientError::Api(error))
                if matches!(error.known_code(), Some(Code::NoSuchJob | Code::NoAnswer))
                    && answered + RESTARTS_WITHIN > asked =>
            {
                match client.find(&job.id).await {
                    Ok(found) => (home, job) = found,
                    Err(error) if error.is_temporary() => {}
                    Err(error) => return Err(error),
                }
            }
            Err(error) if error.is_temporary() && answered + RESTARTS_WITHIN > asked => {}
            Err(error) => return Err(error),
        }
        // The answer comes when the job has ended. Then, and after an error, it comes at once.
        let pause = if !job.state.is_ended() {
            TRY_AGAIN
        } else if is_downloading(&job) {
            results_pause = RESULTS_PAUSE.min(results_pause * 2);
            results_pause
        } else {
            Duration::ZERO
        };
        let again = asked + pause;
        clock::sleep_until(Some(again)).await;
    }
    Ok(job)
}

fn is_downloading(job: &JobView) -> bool {
    job.results.as_ref().or(job.details.new_files.as_deref()) == Some(&DeliveryState::Coming)
}

/// Waits until the file of `--output` is complete, if a job has one. Returns false if it is not.
async fn output_written(client: &Client, job: &JobView, printer: &Printer) -> bool {
    let asked = clock::now();
    let written = async {
        while let Some(OutputFollower { directory, .. }) = client.follower(&job.id).await {
            if Path::new(&directory).try_exists().is_ok_and(|exists| !exists) {
                let how = format!("for the output: gpuvine logs {}", job.id);
                printer.message(&format!("{} is gone; {how}", printable(&directory)));
                return false;
            }
            let waited = clock::now().since(asked);
            let gives_up = waited > RESTARTS_WITHIN || job.state != JobStatus::Succeeded;
            if waited > OUTPUT_WITHIN || gives_up && client.is_node_away(job).await {
                printer.message(&format!("the output of job {} is not in its file yet", job.id));
                return false;
            }
            tokio::time::sleep((waited / 4).min(TRY_AGAIN)).await;
        }
        true
    };
    Notice::new(printer, false).during(|| "writing the output to its file".into(), written).await
}
