//! Brings the results of a detached job to the folder of its user. The daemon starts this program
//! for it, and gives it a [`Delivery`].
//!
//! If the daemon runs as root, the program becomes the user before it does anything else.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;

use nix::unistd::{Gid, Uid, User, setgid, setuid};
use rustix::fs::Mode;

use super::output_files::follower;
use crate::api::client::Client;
use crate::api::{Code, DeliveryState, JobView};
use crate::cli::args::Globals;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::client::job::output::OutputOptions;
use crate::client::pipeline::arrival::shared_paths;
use crate::client::progress::Notice;
use crate::model::pipeline::Pipeline;
use crate::model::results::Delivery;
use crate::results::arrival::has_downloader;
use crate::results::download::{Download, Received};
use crate::results::index::{IndexedJob, ResultIndex};

/// The exit code if files were left out.
const PARTIAL: u8 = 4;

/// Most bytes of a delivery.
const DELIVERY_MAX: u64 = 8 * 1024 * 1024;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The id of the job
    job: String,
    /// The file that lists what has arrived before
    #[arg(long)]
    journal: Option<PathBuf>,
    /// The file with the job's shared paths, if it has any. The user may not read it
    #[arg(long, value_parser = read_pipeline)]
    pipeline: Option<Box<Pipeline>>,
    /// The index of the job's project
    #[arg(long)]
    index: Option<PathBuf>,
    /// gpuvine has chosen the results, and not their user
    #[arg(long)]
    inferred: bool,
    /// Only get what the running job has written so far
    #[arg(long)]
    early: bool,
    /// The umask of the user, as a decimal number
    #[arg(long, default_value_t = 0o022)]
    umask: u16,
    #[command(flatten)]
    files: OutputOptions,
}

/// Reads from the daemon what is wanted, and becomes its user. To be called before there are other
/// threads.
pub(in crate::cli) fn begin(
    args: &Args,
    globals: &Globals,
) -> Result<(Delivery, Option<File>), Failure> {
    // The user may not open it. The results can arrive without it, also if that disk is full.
    let open = |path| File::options().read(true).append(true).create(true).open(path).ok();
    let journal = args.journal.as_ref().and_then(open);
    let mut order = Vec::new();
    std::io::stdin().take(DELIVERY_MAX).read_to_end(&mut order)?;
    let delivery: Delivery = serde_json::from_slice(&order).map_err(std::io::Error::other)?;
    // The directory server may not answer.
    become_user(delivery.uid).map_err(|error| {
        let told = format!("cannot write as the user {}: {error}", delivery.uid);
        Code::AnotherUser.error(told)
    })?;
    rustix::process::umask(Mode::from_bits_truncate(args.umask.into()));
    if args.files.is_some() {
        // The output is wanted instead of results, and this process becomes its follower.
        let mut follower = follower(&args.files, &args.job, globals, &globals.client()?)?;
        return Err(follower.current_dir(delivery.results.root).exec().into());
    }
    Ok((delivery, journal))
}

fn read_pipeline(file: &str) -> std::io::Result<Box<Pipeline>> {
    match std::fs::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Box::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

fn become_user(uid: u32) -> std::io::Result<()> {
    let uid = Uid::from_raw(uid);
    if Uid::effective() == uid {
        return Ok(());
    }
    let user = User::from_uid(uid)?.ok_or_else(|| std::io::Error::other("there is none"))?;
    // Elsewhere it would keep the groups of root.
    if !cfg!(target_os = "linux") {
        return Err(std::io::Error::other("only Linux can write as another user"));
    }
    #[cfg(target_os = "linux")]
    nix::unistd::initgroups(&std::ffi::CString::new(user.name)?, user.gid)?;
    setgid(user.gid)?;
    setuid(uid)?;
    match (Uid::current(), Uid::effective(), Gid::effective()) {
        now if now == (uid, uid, user.gid) => Ok(()),
        _ => Err(std::io::Error::other("the system has not allowed it")),
    }
}

/// Gets the results. Standard output says what has arrived, or why nothing has. Without a word, the
/// job has not ended.
pub(in crate::cli) async fn run(
    args: Args,
    (delivery, journal): (Delivery, Option<File>),
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    match deliver(&args, &delivery, journal, client, printer).await {
        Ok(End::NotYet) => Ok(Exit::Failed),
        // The daemon does not try again.
        Ok(End::Arrived(told, is_all)) => {
            printer.line(&told)?;
            Ok(if is_all { Exit::Done } else { Exit::Task(PARTIAL) })
        }
        Ok(End::Gone(why)) => {
            printer.line(&why)?;
            Ok(Exit::Usage)
        }
        Err(failure) => tell(&failure, printer),
    }
}

/// How a delivery has ended.
enum End {
    /// The job has not ended.
    NotYet,
    /// What has arrived, and whether that is all.
    Arrived(String, bool),
    /// The node has removed the files, and why.
    Gone(String),
}

/// Tells the daemon why there are no results yet. It tries again: the home directory or the
/// directory server may be back then.
pub(in crate::cli) fn tell(failure: &Failure, printer: &Printer) -> Result<Exit, Failure> {
    let told = &failure.error.message;
    // A background program on a Mac does not have the permissions of the terminal.
    let is_denied = cfg!(target_os = "macos") && told.contains("not permitted");
    let how = "; allow gpuvine in System Settings > Privacy & Security > Files and Folders";
    printer.line(&format!("{told}{}", if is_denied { how } else { "" }))?;
    Ok(Exit::Failed)
}

async fn deliver(
    args: &Args,
    Delivery { results, state, .. }: &Delivery,
    journal: Option<File>,
    client: &Client,
    printer: &Printer,
) -> Result<End, Failure> {
    let (home, job) = client.find(&args.job).await?;
    if job.state.is_ended() == args.early || args.early && journal.is_none() {
        return Ok(End::NotYet);
    }
    let index = args.index.clone().map(ResultIndex::at);
    let indexed = index.as_ref().and_then(|index| index.job(&job.id)).unwrap_or_default();
    if indexed.downloader.is_some() && indexed.has_arrived {
        let told = if results.are_new_files() { "" } else { "`gpuvine run` has got the results" };
        return Ok(if args.early { End::NotYet } else { End::Arrived(told.into(), true) });
    }
    if has_downloader(&indexed) {
        return Ok(End::NotYet);
    }
    let indexed = IndexedJob { id: job.id.clone(), is_inferred: args.inferred, ..indexed };
    let download = || Download::new(results.clone(), indexed.clone(), index.clone());
    let mut notice = Notice::new(printer, true);
    if results.are_new_files() {
        return match download() {
            Ok(download) => new_files(&download, &job, &home, &mut notice).await,
            Err(gone) => Ok(End::Gone(gone.error.message)),
        };
    }

    let pipeline = args.pipeline.clone().unwrap_or_default();
    let shared = Box::pin(shared_paths(&pipeline, &job, client)).await;
    if !job.has_run() && !args.early {
        // It may be the last job of a path that others have written.
        if !pipeline.shared.is_empty() {
            shared?;
        }
        return Ok(End::Arrived("no results: the job never ran".into(), true));
    }
    if let Some(why) = &job.files_removed {
        shared?;
        return Ok(End::Gone(format!("the results are gone: {why}")));
    }
    if let DeliveryState::Late(why) = state
        && client.is_node_away(&job).await
    {
        // Another wait for that node would hold up the results of the user's other jobs.
        return Err(Code::NoResults.error(why).into());
    }

    let download = download()?;
    if args.early {
        download.meanwhile(&job, journal, &home, &mut notice).await?;
        return Ok(End::NotYet);
    }
    let mut received = match download.finish(&job, journal, &home, &mut notice).await {
        Err(gone) if gone.error.is(Code::NoFiles) => return Ok(End::Gone(gone.error.message)),
        received => received?,
    };
    if let Some(shared) = shared? {
        received.add(Received { has_some: true, ..shared });
    }
    let summary = download
        .summary(&received)
        .map(|summary| format!("{summary} in {}", results.root.display()));
    let lines: Vec<String> =
        summary.into_iter().chain(download.stored_notes(&received, &job.id)).collect();
    Ok(End::Arrived(lines.join("; "), received.is_all))
}

/// The same for a job without `--out`. No exit code depends on its files.
async fn new_files(
    download: &Download,
    job: &JobView,
    home: &Client,
    notice: &mut Notice<'_>,
) -> Result<End, Failure> {
    if let Some(why) = &job.files_removed {
        return Ok(End::Gone(format!("the new files were not downloaded: {why}")));
    }
    if home.is_any_node_away(job).await {
        return Err(Code::NoResults.error("its new files wait on a node that is off").into());
    }
    match Box::pin(download.finish(job, None, home, notice)).await {
        Ok(received) => {
            let lines = download
                .summary(&received)
                .into_iter()
                .chain(download.stored_notes(&received, &job.id));
            Ok(End::Arrived(lines.collect::<Vec<_>>().join("; "), true))
        }
        Err(error) if error.error.is(Code::NoFiles) => Ok(End::Gone(error.error.message)),
        Err(error) => Err(error.into()),
    }
}
