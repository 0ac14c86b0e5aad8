//! `gpuvine attach`

mod array;

use self::array::Follower;
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::run::output_files::OutputFiles;
use super::run::output_files::register;
use super::run::session::Session;
use super::wait;
use crate::api::client::Client;
use crate::api::client::FOLLOW_AGAIN;
use crate::api::messages;
use crate::client::job::output::OutputOptions;
use crate::clock::Wait;
use crate::results::unnamed::tell_missing_files;
use crate::signals::Signals;

/// The tail of a job that is followed from its start.
const ALL_LINES: u64 = u32::MAX as u64;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  gpuvine attach llama\n\nThe exit code is that of the command.\nCtrl-C asks whether to cancel the job; otherwise it continues without you."
)]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id
    #[arg(value_name = "JOB")]
    job: String,
    /// Begin with the last N lines of the output
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10)]
    tail: u64,
    #[command(flatten)]
    files: OutputOptions,
    /// Write messages to the file of --output, and wait for the daemon if it is down. For
    /// `gpuvine run --detach --output`
    #[arg(long, hide = true)]
    background: bool,
    /// Print only warnings and the job's output
    #[arg(short, long)]
    quiet: bool,
    /// Whether this process has submitted the job.
    #[arg(skip)]
    is_of_run: bool,
}

impl Args {
    pub(super) const fn from_start(job: String, files: OutputOptions, quiet: bool) -> Self {
        Self { job, tail: ALL_LINES, files, background: false, quiet, is_of_run: true }
    }
}

pub(crate) async fn run(
    args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    if args.background {
        register(&args.files, &args.job, Some(std::process::id()), client).await;
    }
    let (home, job) = client.until_answered(async |it| it.find(&args.job).await).await?;
    let mut wait = Wait::new("the node of an ended job", FOLLOW_AGAIN);
    // A follower that starts again would replace what the one before has written by a message.
    while args.background && job.state.is_ended() && client.is_node_away(&job).await {
        wait.pause().await;
    }
    if args.background && job.files_removed.is_some() {
        client.set_follower(&job.id, None).await;
        return Ok(Exit::Failed);
    }
    if !job.detached && !job.details.lasts {
        let told = format!("job {} belongs to a running `gpuvine run`", job.id);
        let told = Failure::usage(told);
        return Err(told.hint(format!("to see its output: gpuvine logs -f {}", job.id)));
    }
    let (folder, signals) = (globals.own_folder(client)?, Signals::new()?);
    if job.array.is_some() && args.files.is_some() {
        let array = Follower { array: job, files: args.files, is_background: args.background };
        return array.run(&home, folder, printer, signals).await;
    }
    // A file gets all of the output.
    let tail = (!args.files.is_some()).then_some(args.tail);
    let files = OutputFiles::new(args.files, args.background);
    let quiet = args.quiet || args.background;
    let (id, has_results) = (job.id.clone(), job.results.is_some());
    let brings_new_files = job.details.new_files.is_some();
    let home = home.skipping_redraws(args.tail != ALL_LINES);
    let mut session = Session::new(&home, folder, printer, quiet, files, signals);
    session.is_of_run = args.is_of_run;
    let followed = session.attach(job, tail).await;
    if tail.is_none()
        && let Ok((_, job)) = client.find(&id).await
    {
        let is_all = matches!(followed, Ok((_, true)));
        if is_all {
            client.confirm_job(&job, true).await;
        }
        // Otherwise the daemon starts another follower.
        let is_over = job.state.is_ended() && !client.is_node_away(&job).await;
        let is_own = |code: u8| Some(code.into()) != job.exit_code;
        let has_signal = matches!(followed, Ok((Exit::Task(code @ 129..), false)) if is_own(code));
        if args.background && (is_all || is_over && !has_signal) {
            client.set_follower(&id, None).await;
        }
    }
    let (exit, _) = followed?;
    if brings_new_files
        && !args.background
        && client.job(&id).await.is_ok_and(|job| job.state.is_ended())
    {
        // The exit code does not depend on the download.
        let _ = wait::ended(client, &id).await;
    }
    if !has_results && !args.background {
        tell_missing_files(client, &id, printer, quiet).await;
    }
    if !has_results || args.background {
        return Ok(exit);
    }
    let (_, job) = client.until_answered(async |it| it.find(&id).await).await?;
    if !job.state.is_ended() {
        return Ok(exit);
    }
    let job = wait::ended(client, &id).await?;
    messages::results(&job).iter().for_each(|told| printer.message(told));
    tell_missing_files(client, &id, printer, quiet).await;
    // Missing results must not look like success.
    Ok(if exit == Exit::Task(0) && wait::lacks_results(&job) { Exit::Failed } else { exit })
}
