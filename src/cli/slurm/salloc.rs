//! `salloc`, and the job without a script that it and `srun` use.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;

use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::{Context, allocation, fields, place};
use crate::api::{JobReason, JobStatus};
use crate::cli::cancel::cancel;
use crate::cli::exit::{Exit, Failure};
use crate::cli::secret;
use crate::client::job::output::OutputOptions;
use crate::client::job::{Job, JobOptions};
use crate::client::project::Project;
use crate::client::slurm::{self, SALLOC, SlurmOptions};
use crate::client::sources;
use crate::client::submit::Sender;
use crate::model::backoff::Backoff;
use crate::model::time::Duration;
use crate::signals::Signals;
use crate::slurm::setup::Allocation;
use crate::steps::client::Connection;
use crate::steps::link::{OUTSIDE_PATIENCE, Route};
use crate::steps::messages::{Answer, Request};
use crate::steps::{status_of, tell};

/// The waits between two looks at a job that has not started.
const LOOKS: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(500));

/// How long its keeper may take to answer after that. It may have to install packages.
const PREPARED_WITHIN: Duration = Duration::from_hours(1);

/// Variables that describe a process on a node, not the job.
const OF_NODE: [&str; 6] = ["CPUS_ON_NODE", "GPUS_ON_NODE", "GTIDS", "LOCALID", "NODEID", "PROCID"];

/// A job that has its nodes.
pub(super) struct Granted {
    number: u32,
    pub(super) keeper: Connection,
    variables: Vec<(String, String)>,
}

impl Granted {
    /// Ends the job with this exit code.
    pub(super) async fn release(self, code: u8) {
        self.keeper.send(Request::Release(code));
        self.keeper.close().await;
    }
}

pub(super) async fn run(words: &[OsString], context: &Context) -> Result<Exit, Failure> {
    let (mut slurm, command) = allocation::parse(&SALLOC, "SALLOC_", words)?;
    let shell = [std::env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into())];
    if command.is_empty() {
        slurm.job.name.get_or_insert_with(|| "interactive".into());
    }
    let command = if command.is_empty() { &shell } else { command };
    let mut job = describe(&slurm, command, context).await?;
    if !job.setup.is_in_place {
        let told = "no node sees this directory as you: the steps get a copy of the project, and \
                    only the variables of --export; `gpuvine pull` gets what they write";
        context.printer.message(told);
    }
    let is_kept = slurm.get("no-shell").is_some();
    job.setup.allocation = Some(if is_kept { Allocation::Kept } else { Allocation::Held });
    let mut signals = Signals::new()?;
    let granted = allocate("salloc", job, &slurm, &mut signals, context).await?;
    let (number, is_quiet) = (granted.number, slurm.get("quiet").is_some());
    let say = |what| (!is_quiet).then(|| tell(&format!("salloc: {what} job allocation {number}")));
    say("Granted");
    if is_kept {
        granted.keeper.close().await;
        return Ok(Exit::Done);
    }
    let mut child = Command::new(&command[0]);
    // Other variables, such as `LD_PRELOAD`, would let the node run code on this machine.
    let of_job = |(name, _): &&(String, String)| {
        name.strip_prefix("SLURM_").is_some_and(|name| !OF_NODE.contains(&name))
    };
    child.args(&command[1..]).envs(granted.variables.iter().filter(of_job).cloned());
    let ended = async {
        let mut child = child.spawn()?;
        loop {
            tokio::select! {
                status = child.wait() => return status,
                // Ctrl-C is for the command.
                signal = signals.next() => if signal != 2 {
                    return Ok(std::process::ExitStatus::from_raw(signal.into()));
                },
            }
        }
    };
    let ended: std::io::Result<_> = ended.await;
    let code = ended.as_ref().map_or(1, |it| status_of(*it).exit_code()) as u8;
    say("Relinquishing");
    granted.release(code).await;
    ended.map_err(|error| Failure::usage(format!("{}: {error}", command[0].display())))?;
    Ok(Exit::Task(code))
}

/// The job for a command of `srun` or `salloc`, in place if nodes see the directory.
pub(super) async fn describe(
    slurm: &SlurmOptions,
    command: &[OsString],
    context: &Context,
) -> Result<Job, Failure> {
    let mut job = slurm::job::describe(slurm, JobOptions::default(), false)?;
    job.setup.is_slurm = true;
    // As in Slurm: a second run would have no command.
    job.details.forbids_requeue = true;
    job.options.files = OutputOptions::default();
    job.typed = command.to_vec();
    let program = command.first().map(std::path::Path::new).and_then(|it| it.file_name());
    job.options.name.get_or_insert_with(|| program.unwrap_or_default().to_string_lossy().into());
    allocation::resolve(&mut job, &context.client).await?;
    job.differences.iter().for_each(|warning| context.printer.message(warning));
    if place::choose(&mut job, slurm.exports_all != Some(false), None, false, context)
        .await?
        .is_some()
    {
        let project = Project::find(&JobOptions::default(), "".as_ref())?;
        slurm::job::use_copy(&mut job, project.as_ref());
    }
    sources::add_secrets(&mut job.options, secret::all()?);
    Ok(job)
}

/// Submits a job without a script, and waits until all its nodes are ready. `program` is the name
/// in messages. The job is cancelled if that fails, or a signal comes.
pub(super) async fn allocate(
    program: &str,
    mut job: Job,
    slurm: &SlurmOptions,
    signals: &mut Signals,
    Context { client, printer, .. }: &Context,
) -> Result<Granted, Failure> {
    let holds = job.setup.allocation == Some(Allocation::Held);
    job.options.detach = true;
    let sender = Sender { client, progress: printer, quiet: true };
    let ready = sender.send_files(sender.draft(job).await?).await?;
    let mut job = sender.detach(&ready).await?;
    let (id, number, since) = (job.id.clone(), job.number, Instant::now());
    let patience = slurm.get("immediate").map(|_| slurm.text("immediate").parse().unwrap_or(1));
    let say = |what| {
        slurm.get("quiet").is_none().then(|| tell(&format!("{program}: job {number} {what}")))
    };
    let started = async {
        let mut is_told = false;
        for looks in 0.. {
            let waits = job.state == JobStatus::Waiting
                && !matches!(job.cause, None | Some(JobReason::NoController));
            match job.state {
                JobStatus::Running => break,
                state if state.is_ended() => {
                    return Err(format!("Job {number} is {}", fields::state(&job).1));
                }
                _ if waits && patience.is_some_and(|it| since.elapsed().as_secs() >= it) => {
                    return Err("Requested nodes are busy".into());
                }
                _ if waits && patience.is_none() && !std::mem::replace(&mut is_told, true) => {
                    say("queued and waiting for resources");
                }
                _ => {}
            }
            sleep(LOOKS.wait(looks / 4)).await;
            let found = client.until_answered(async |it| it.find(&id).await).await;
            job = found.map_err(|error| error.to_string())?.1;
        }
        is_told.then(|| say("has been allocated resources"));
        let patience =
            if ready.submit.packages.is_some() { PREPARED_WITHIN } else { OUTSIDE_PATIENCE };
        let mut keeper = Connection::open(Route::Job(client.clone(), id.clone(), patience));
        holds.then(|| keeper.send(Request::Hold));
        match keeper.ask(Request::Describe).await? {
            Answer::Node(facts) => Ok(Granted { number, keeper, variables: facts.variables }),
            _ => Err("its node has given an unexpected answer".into()),
        }
    };
    let why = tokio::select! {
        granted = started => match granted {
            Ok(granted) => return Ok(granted),
            Err(why) => why,
        },
        _ = signals.next() => "Job allocation has been revoked".into(),
    };
    cancel(client, &id, true).await?;
    Err(Failure::usage(format!("Unable to allocate resources: {why}")))
}
