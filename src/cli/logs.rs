//! `gpuvine logs`

mod array;

use std::io;
use std::os::fd::BorrowedFd;

use data_encoding::BASE64;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::stdio::{stderr, stdout};
use serde_json::{Value, json};

use super::exit::{Exit, Failure};
use super::latest::named_or_latest;
use super::output::Printer;
use super::ranks::Ranks;
use super::terminal;
use crate::api::attach::{Frame, Position};
use crate::api::client::{Client, ClientError, OutputReader, Wanted};
use crate::api::{Code, JobStatus, JobView, messages};
use crate::client::when;
use crate::model::stream::{Latest, Output};
use crate::model::text::printable_json;
use crate::model::time::WallTime;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine logs -f 3f9k\n  gpuvine logs --tail 1 sweep    # the last line of each element of an array\n  gpuvine logs sweep.7           # one element\n\nWith --json, prints one array: pieces of output in base64, then the job."
)]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id [default: your latest job]
    #[arg(value_name = "JOB")]
    job: Option<String>,
    /// Follow the output until the job ends
    #[arg(short, long)]
    follow: bool,
    /// Print only the last N lines of each output; with -f, also everything that follows. A
    /// progress bar is one line
    #[arg(short = 'n', long, value_name = "N")]
    tail: Option<u64>,
    /// Print only what was written since this time, or up to ten seconds before: 10m, 18:00,
    /// yesterday, 2026-12-18T03:00
    #[arg(long, value_parser = when::past, value_name = "WHEN")]
    since: Option<WallTime>,
    /// Print the output of an earlier attempt of a job that was started again
    #[arg(long, value_name = "N")]
    attempt: Option<u64>,
    /// Print only the output of this node of a job over several nodes: its NODE_RANK, from 0, which
    /// is not the RANK of a process
    #[arg(long, alias = "rank", value_name = "N")]
    node_rank: Option<u32>,
    /// Begin each line with the number of the node that printed it
    #[arg(short, long, conflicts_with = "node_rank")]
    label: bool,
    /// Print only standard output
    #[arg(long, conflicts_with = "stderr")]
    stdout: bool,
    /// Print only standard error
    #[arg(long)]
    stderr: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let client = &client.skipping_redraws(!printer.json);
    let only = match (args.stdout, args.stderr) {
        (true, _) => Some(Output::Stdout),
        (_, true) => Some(Output::Stderr),
        _ => None,
    };
    let (latest, from) = (Latest::new(args.tail, args.since), Position::default());
    let wanted = Wanted { only, follow: args.follow, latest, attempt: args.attempt, from };
    let is_whole = only.is_none() && latest.is_none() && args.attempt.is_none();
    let job = named_or_latest(args.job, client, printer).await?;
    let job = match args.node_rank {
        Some(rank) => format!("{job}.{rank}"),
        None => job,
    };
    let mut reader = match OutputReader::open(client, &job, wanted.clone()).await {
        // Each element counts its own attempts, so --attempt needs one element.
        Err(ClientError::Api(error)) if error.is(Code::IsArray) && args.attempt.is_none() => {
            return Box::pin(array::run(&job, &wanted, client, printer)).await;
        }
        reader => reader?,
    };
    if let Some(gang) = &reader.job().gang {
        if printer.json {
            let told = "--json prints the output of one node: add --node-rank 0";
            return Err(Failure::usage(told.to_owned()));
        }
        let (id, nodes) = (reader.job().id.clone(), gang.nodes);
        let mut ranks = Ranks::default();
        ranks.lines.has_labels = args.label;
        (0..nodes).for_each(|rank| ranks.read(client, &id, rank, wanted.clone()));
        return of_all(ranks, printer).await;
    }
    if printer.json {
        return pieces(reader, printer).await;
    }
    let (mut unread, mut exit) = (None, Exit::Done);
    loop {
        match reader.next().await? {
            Frame::Stdout(bytes) if write(stdout(), &bytes)? => {
                return Ok(Exit::Done);
            }
            Frame::Stderr(bytes) => {
                write(stderr(), &bytes)?;
            }
            Frame::Gap(gap) => {
                exit = Exit::Failed;
                printer.message(&messages::gap(&gap));
            }
            Frame::OutputUnavailable(why) => unread = Some(why),
            Frame::Ended(job) => {
                ended(&job, unread, printer)?;
                if is_whole && exit == Exit::Done {
                    client.confirm_job(&job, true).await;
                }
                return Ok(exit);
            }
            _ => {}
        }
    }
}

/// Prints the output of all tasks of a job over several nodes.
async fn of_all(mut ranks: Ranks<'_>, printer: &Printer) -> Result<Exit, Failure> {
    let mut exit = Exit::Done;
    while let Some((rank, frame)) = ranks.next().await {
        let told = match frame {
            Frame::Stdout(bytes) => {
                if print(Output::Stdout, &ranks.lines.push(rank, Output::Stdout, &bytes))? {
                    return Ok(Exit::Done);
                }
                continue;
            }
            Frame::Stderr(bytes) => {
                print(Output::Stderr, &ranks.lines.push(rank, Output::Stderr, &bytes))?;
                continue;
            }
            Frame::Gap(gap) => messages::gap(&gap),
            Frame::OutputUnavailable(why) => format!("its output is incomplete: {why}"),
            _ => continue,
        };
        exit = Exit::Failed;
        printer.message(&format!("node {rank}: {told}"));
    }
    while let Some((output, line)) = ranks.lines.rest() {
        print(output, &line)?;
    }
    Ok(exit)
}

/// Prints a JSON array while the output arrives: pieces of output, missing ranges, and last the job
/// or an error.
async fn pieces(mut reader: OutputReader, printer: &Printer) -> Result<Exit, Failure> {
    let (mut before, mut exit, mut is_missing) = ("[", None, false);
    while exit.is_none() {
        let piece = match reader.next().await {
            Ok(Frame::Ended(job)) => {
                exit = Some(if is_missing { Exit::Failed } else { Exit::Done });
                json!({ "job": job })
            }
            Ok(frame) => {
                is_missing |= matches!(frame, Frame::Gap(_));
                exit = matches!(frame, Frame::OutputUnavailable(_)).then_some(Exit::Failed);
                let Some(piece) = json_piece(&frame) else { continue };
                piece
            }
            Err(_) => {
                exit = Some(Exit::Failed);
                let told = "the connection to the daemon failed: the output is incomplete";
                json!({ "error": Code::ConnectionLost.error(told) })
            }
        };
        printer.line(&printable_json(&format!("{before}{piece}")))?;
        before = ",";
    }
    printer.line("]")?;
    Ok(exit.unwrap_or(Exit::Failed))
}

/// A frame as an item of the JSON array, if it has output or says that output is missing.
fn json_piece(frame: &Frame) -> Option<Value> {
    let data =
        |stream: &str, bytes: &[u8]| json!({ "stream": stream, "base64": BASE64.encode(bytes) });
    Some(match frame {
        Frame::Stdout(bytes) => data("stdout", bytes),
        Frame::Stderr(bytes) => data("stderr", bytes),
        Frame::Gap(gap) => json!({ "missing": gap }),
        Frame::OutputUnavailable(why) => {
            json!({ "error": Code::OutputIncomplete.error(why.clone()) })
        }
        _ => return None,
    })
}

/// Reports incomplete output as an error, so that it is not mistaken for the whole.
fn ended(job: &JobView, unread: Option<String>, printer: &Printer) -> Result<(), Failure> {
    if let Some(why) = unread {
        let message = format!("the output of job {} is incomplete: {why}", job.id);
        return Err(Code::OutputIncomplete.error(message).into());
    }
    let lacks = match job.state {
        JobStatus::Waiting | JobStatus::Starting => "has no output yet",
        JobStatus::Rejected => "did not run",
        _ => return Ok(()),
    };
    printer.message(&messages::with_reason(&format!("job {} {lacks}", job.id), job));
    Ok(())
}

/// Prints output of a job unchanged. Returns true if the reader has closed standard output. That
/// nobody reads standard error is not fatal.
pub(super) fn print(output: Output, bytes: &[u8]) -> io::Result<bool> {
    terminal::follow(bytes);
    match output {
        Output::Stdout => write(stdout(), bytes),
        Output::Stderr => write(stderr(), bytes).map(|_| false),
    }
}

/// Writes output unchanged. Returns true if the reader has closed it. Does not use
/// `std::io::stdout`, which buffers by line.
pub(crate) fn write(to: BorrowedFd<'_>, mut bytes: &[u8]) -> io::Result<bool> {
    while !bytes.is_empty() {
        match rustix::io::write(to, bytes) {
            Ok(len) => bytes = &bytes[len..],
            Err(rustix::io::Errno::INTR) => {}
            Err(rustix::io::Errno::PIPE) => return Ok(true),
            // For a terminal, EIO means that it was closed. For a file it is a real error.
            Err(rustix::io::Errno::IO) if is_device(to) => return Ok(true),
            // Another process that shares this file description has made it non-blocking.
            Err(rustix::io::Errno::AGAIN) => wait_for_room(to)?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

fn is_device(to: BorrowedFd<'_>) -> bool {
    use rustix::fs::{FileType, fstat};
    fstat(to).is_ok_and(|about| FileType::from_raw_mode(about.st_mode) == FileType::CharacterDevice)
}

fn wait_for_room(to: BorrowedFd<'_>) -> io::Result<()> {
    let mut fds = [PollFd::from_borrowed_fd(to, PollFlags::OUT)];
    match poll(&mut fds, None) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
