//! `gpuvine sync`

mod follow;
mod report;

use std::path::PathBuf;

use bytesize::ByteSize;

pub(super) use self::follow::Following;
use self::report::Report;
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::forward::job_ended;
use super::output::Printer;
use crate::api::client::Client;
use crate::api::{Code, JobView, messages};
use crate::client::edits::{Source, Syncer};
use crate::client::job::JobOptions;
use crate::client::progress::Notice;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  gpuvine sync notebook
  gpuvine sync notebook --watch

Edits go one way, from your project to the job. A file that the job has changed is not \
overwritten. Without --watch, the exit code is 1 if an edit could not be applied.")]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id
    job: String,
    /// Keep sending each edit until the job ends or you press Ctrl-C
    #[arg(short, long)]
    watch: bool,
    /// Send this directory, even if the job was submitted from another one
    #[arg(long, value_name = "DIR")]
    project: Option<PathBuf>,
    /// Send this file or directory, which an earlier version of .gitignore has ignored;
    /// can be repeated
    #[arg(long, value_name = "PATH")]
    include: Vec<PathBuf>,
    /// Send at most this much at once, and leave out the largest files [default: 200MB]
    #[arg(long, value_name = "SIZE")]
    upload_max: Option<ByteSize>,
    /// Be the process of `submit --sync`
    #[arg(long, hide = true)]
    background: bool,
}

pub(super) async fn run(
    Args { job, watch, project, include, upload_max, background }: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    if background {
        let source = Source::find(&JobOptions { project, upload_max, ..JobOptions::default() })?;
        let following = Following { source };
        return following.during(&job, client, printer, job_ended(&job, globals, client)).await;
    }
    let (home, job) = client.until_answered(async |it| it.find(&job).await).await?;
    let mut source = Source::find(&JobOptions { project, upload_max, ..JobOptions::default() })?;
    for path in &include {
        source.include(path)?;
    }
    let id = &job.id;
    if job.details.service.is_some() && job.array.is_some() {
        let told = format!("job {id} is a service, whose replicas keep their code");
        return Err(Failure::usage(told).hint("to update it, run `gpuvine serve` again"));
    }
    if job.state.is_ended() {
        return Err(refusal(&job));
    }
    let mut syncer = Syncer::new(source, watch);
    let mut report = Report::new(printer, false);
    let mut notice = Notice::new(printer, false);
    let what = || format!("sending your edits to job {id}");
    if let Some(synced) =
        notice.during(what, Box::pin(syncer.send_once([client, &home], &job))).await?
    {
        report.warn(&synced, &syncer, id);
        report.summarize(&synced, id)?;
        if !watch {
            synced.unstored.iter().for_each(|why| report.warn_of_restart(why, id));
            let is_all = synced.skipped.is_empty() && synced.unstored.is_none();
            return Ok(if is_all { Exit::Done } else { Exit::Failed });
        }
    } else if !watch {
        return Err(refusal(&home.job(id).await?));
    }
    printer.message(&format!("watching {}; press Ctrl-C to stop", syncer.source.root.display()));
    tokio::select! {
        never = follow::watch(syncer, report, id, client) => never,
        exit = job_ended(id, globals, client) => {
            exit.inspect(|_| printer.message(&format!("job {id} has ended")))
        }
    }
}

/// Why a job takes no edits at present.
fn refusal(job: &JobView) -> Failure {
    let id = &job.id;
    let state = messages::job_state(job);
    let (told, hint) = match job.state.is_ended() {
        true => (
            format!("nothing would read the edits: {state}"),
            format!("to run it with your edits: gpuvine rerun {id}"),
        ),
        false => (
            format!("{state}, and takes edits once it runs"),
            format!("to wait for its start: gpuvine sync --watch {id}"),
        ),
    };
    Code::NoFiles.error(told).hint(hint).into()
}
