//! `gpuvine update` and `gpuvine requeue`

use super::cancel::{change, overrun};
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::{Client, ClientError};
use crate::client::history::advice;
use crate::client::job::PRIORITIES;
use crate::client::job::time_limit::TimeOption;
use crate::client::progress::{Progress as _, Question};
use crate::model::change::JobChange;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The jobs: their names, numbers, or the starts of their ids
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<String>,
    #[command(flatten)]
    values: Values,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct Values {
    /// The time limit, counted from the start of the job, e.g. 12h; 0 for none
    #[arg(short, long, value_name = "TIME")]
    time: Option<TimeOption>,
    /// Jobs with a higher priority come first; from -20 to 20
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i8).range(PRIORITIES))]
    priority: Option<i8>,
    /// Name of the job
    #[arg(short = 'J', long, value_name = "NAME")]
    name: Option<String>,
    /// How many elements of an array may run at the same time; 0 for any number
    #[arg(long, value_name = "N")]
    at_once: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RequeueArgs {
    /// Running jobs, or elements of arrays such as 3f9k.7
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<String>,
}

pub(crate) async fn update(
    args: Args,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let Values { time, priority, name, at_once } = args.values;
    time.and_then(TimeOption::reading).inspect(|reading| printer.message(reading));
    let time = time.map(|time| time.secs);
    if let Some(secs) = time
        && printer.can_ask()
        && !confirm_limit(&args.jobs, secs, client, printer).await
    {
        printer.message("no job was changed");
        return Ok(Exit::Failed);
    }

    let values =
        JobChange { time_limit_secs: time, priority, name, at_once, ..JobChange::default() };
    let update = async |home: &Client, job: &str| home.update(job, &values).await;
    change(&args.jobs, printer, async |job| client.at_home(job, update).await).await
}

/// Asks before a time limit ends jobs at once. Returns whether to set that limit.
async fn confirm_limit(jobs: &[String], secs: u64, client: &Client, printer: &Printer) -> bool {
    let mut overdue = Vec::new();
    for job in jobs {
        // The change itself reports a job that cannot be found.
        let found = client.at_home(job, async |home, job| home.job(job).await).await;
        if let Ok(job) = found
            && let Some(why) = overrun(&job, secs)
        {
            overdue.push(format!("job {} ({}) would end now: {why}", job.id, job.name));
        }
    }
    if overdue.is_empty() {
        return true;
    }

    for line in &overdue {
        printer.message(line);
    }
    let which = if overdue.len() == 1 { "this job" } else { "these jobs" };
    let question = Question::caution(&format!("set the time limit, and so end {which}?"));
    printer.ask(&question).unwrap_or(true)
}

pub(crate) async fn requeue(
    args: RequeueArgs,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let requeue = async |home: &Client, job: &str| {
        let job = match home.requeue(job).await {
            Err(ClientError::Api(mut error)) => {
                if let Ok(job) = home.job(job).await {
                    error.hints.extend(advice::after_end(&job, client).await);
                }
                return Err(ClientError::Api(error));
            }
            result => result?,
        };
        printer.message(&format!("job {} ends, and then starts again", job.id));
        Ok(job)
    };
    change(&args.jobs, printer, async |job| client.at_home(job, requeue).await).await
}
