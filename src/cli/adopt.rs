//! `gpuvine adopt`

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine adopt 4711\n\n\
    The process continues as it is, with its output. `gpuvine cancel` ends it.")]
pub(crate) struct Args {
    /// Process id, as `nvidia-smi` shows it; only root can adopt another user's process
    #[arg(value_name = "PID")]
    pid: u32,
    /// Name of the job [default: the program]
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let job = client.adopt(args.pid, &args.name).await?;
    let gpus = job.gpus.join(", ");
    printer.message(&format!("process {} is now job {}, with GPU {gpus}", args.pid, job.id));
    printer.value(&job, |job| job.id.clone())
}
