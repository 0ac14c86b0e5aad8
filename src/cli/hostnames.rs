//! `gpuvine hostnames`

use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::model::text::printable;

/// Where a task finds the names of the nodes of its job.
const NODES: &str = "SLURM_JOB_NODELIST";

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine hostnames 3f9k")]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id [default: the job that runs this command]
    #[arg(value_name = "JOB")]
    job: Option<String>,
}

pub(crate) async fn run(args: Args, globals: &Globals, printer: &Printer) -> Result<Exit, Failure> {
    let names: Vec<String> = match args.job {
        Some(job) => {
            let client = globals.client()?;
            let (_, job) = client.until_answered(async |client| client.find(&job).await).await?;
            let ranks = job.gang.into_iter().flat_map(|gang| gang.tasks).map(|task| task.node_name);
            let ranks: Vec<String> = ranks.collect();
            let names = if ranks.is_empty() { job.node_name.into_iter().collect() } else { ranks };
            if names.is_empty() {
                let told = Failure::usage(format!("job {} has no node yet", job.id));
                return Err(told.hint(format!("to see why: gpuvine why {}", job.id)));
            }
            names
        }
        None => {
            let names = std::env::var(NODES).map_err(|_| {
                let told = Failure::usage("this is not inside a job");
                told.hint("name one: gpuvine hostnames JOB")
            })?;
            names.split(',').map(str::to_owned).collect()
        }
    };
    printer
        .value(&names, |names| names.iter().map(|it| printable(it)).collect::<Vec<_>>().join("\n"))
}
