//! `gpuvine hold` and `gpuvine release`

use super::cancel::change;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The jobs: their names, numbers, or the starts of their ids
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<String>,
}

pub(crate) async fn hold(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let hold = async |home: &Client, job: &str| home.hold(job).await;
    change(&args.jobs, printer, async |job| client.at_home(job, hold).await).await
}

pub(crate) async fn release(
    args: Args,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let release = async |home: &Client, job: &str| home.release(job).await;
    change(&args.jobs, printer, async |job| client.at_home(job, release).await).await
}
