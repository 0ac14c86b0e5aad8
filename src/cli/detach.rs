//! `gpuvine detach`

use tokio::time::timeout;

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::{Client, ClientError};
use crate::api::{Code, JobView};
use crate::client::progress::{Notice, when_ready};
use crate::model::time::Duration;

/// How long the `gpuvine run` of a job may take to hand it over. A suspended one never does, and
/// neither does another program or an earlier version.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  gpuvine detach train\n\nIn the terminal of `gpuvine run`, Ctrl-] does the same. That command then exits with 75, and the job's input ends."
)]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id
    #[arg(value_name = "JOB")]
    job: String,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let (home, job) = client.until_answered(async |client| client.find(&args.job).await).await?;
    let job = detach(&home, &job.id, printer).await?;
    printer.value(&job, |job| format!("{} detached", job.id))
}

/// Detaches a job, as soon as it does not need its `gpuvine run` any more.
pub(super) async fn detach(
    home: &Client,
    job: &str,
    printer: &Printer,
) -> Result<JobView, Failure> {
    let detached = when_ready(Notice::new(printer, false), async || home.detach(job).await);
    let mut detached = std::pin::pin!(detached);
    let answer = match timeout(HANDED_OVER_WITHIN, &mut detached).await {
        Ok(answer) => answer,
        // Its files are on their way to a server or to its node.
        Err(_) if is_on_its_way(&home.job(job).await?) => detached.await,
        Err(_) => {
            let told = format!("job {job} cannot be detached: its command does not hand it over");
            let hint =
                "if that command is suspended, run `fg`; if it is gone, the job goes on anyway";
            return Err(Code::NotDetached.error(told).hint(hint).into());
        }
    };
    answer.map_err(|error| match error {
        ClientError::Api(error) if error.is(Code::NoSuchPath) => {
            let told = format!("job {job} cannot be detached: its home has an earlier version");
            Code::OldDaemon.error(told).hint("run `gpuvine upgrade`").into()
        }
        error => error.into(),
    })
}

fn is_on_its_way(job: &JobView) -> bool {
    job.details.lasts || job.state == crate::api::JobStatus::Starting
}
