//! Brings the results of a detached job to the folder of its user. The daemon starts this program
//! for it, and gives it a [`Delivery`].
//!
//! If the daemon runs as root, the program becomes the user before it does anything else.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use nix::unistd::{Gid, Uid, User, setgid, setuid};
use rustix::fs::Mode;

use crate::api::Code;
use crate::api::client::Client;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::client::progress::Notice;
use crate::client::results::{Arriving, Received, elements};
use crate::model::results::{Delivery, Results};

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
    /// Only get what the running job has written so far
    #[arg(long)]
    early: bool,
}

/// Reads from the daemon what is wanted, and becomes its user. To be called before there are other
/// threads.
pub(in crate::cli) fn begin(args: &Args) -> Result<(Delivery, Option<File>), Failure> {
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
    // Files are readable for others, as on most machines.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    Ok((delivery, journal))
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
    match deliver(&args, &delivery.results, journal, client, printer).await {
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
    printer.line(&failure.error.message)?;
    Ok(Exit::Failed)
}

async fn deliver(
    args: &Args,
    results: &Results,
    journal: Option<File>,
    client: &Client,
    printer: &Printer,
) -> Result<End, Failure> {
    let (home, job) = client.find(&args.job).await?;
    if job.state.is_ended() == args.early || args.early && journal.is_none() {
        return Ok(End::NotYet);
    }
    if job.node.is_none() && job.array.is_none() {
        return Ok(End::Arrived("no results: the job never ran".into(), true));
    }
    if let Some(why) = &job.files_removed {
        return Ok(End::Gone(format!("the results are gone: {why}")));
    }
    let arriving = Arriving::new(results.clone())?;
    let mut notice = Notice::new(printer, true);
    let array = job.array.as_ref().and_then(|it| it.spec.parse().ok());
    let Received { summary, notes, is_all, .. } = if let Some(array) = array {
        elements::receive((&job, &array), results, journal, &home, &mut notice).await?
    } else {
        journal.map_or(Ok(()), |journal| arriving.continue_with(journal))?;
        if args.early {
            return Ok(arriving.fetch(&job, &home).await.map(|_| End::NotYet)?);
        }
        arriving.receive(&job, &home, &mut notice).await?
    };
    arriving.sync()?;
    let all: Vec<String> =
        [format!("{summary} in {}", results.root.display())].into_iter().chain(notes).collect();
    Ok(End::Arrived(all.join("; "), is_all))
}
