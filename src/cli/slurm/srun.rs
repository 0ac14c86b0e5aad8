//! `srun`: runs a step in the job that it is in, in one that it names, or in a new one.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;

use super::jobs::{self, Id};
use super::step::{self, Caller};
use super::{Context, Options, allocation, salloc};
use crate::api::JobStatus;
use crate::cli::exec;
use crate::cli::exit::{Exit, Failure};
use crate::cli::run::{self, View};
use crate::client::slurm::job::folder;
use crate::client::slurm::{SRUN, getopt};
use crate::inside::steps_folder;
use crate::signals::Signals;
use crate::slurm::setup::Allocation;
use crate::steps::OF_RUN;
use crate::steps::client::Connection;
use crate::steps::link::{OUTSIDE_PATIENCE, Route};

/// Options of a new job that are for its step.
const OF_STEP: [&str; 12] = [
    "distribution",
    "error",
    "export",
    "gpu-bind",
    "input",
    "job-name",
    "kill-on-bad-exit",
    "label",
    "open-mode",
    "output",
    "propagate",
    "unbuffered",
];

pub(super) async fn run(words: &[OsString], context: &Context) -> Result<Exit, Failure> {
    let wrong = |why| allocation::wrong_option(Failure::usage(why));
    let own = std::env::var("SLURM_JOB_ID").ok().filter(|id| !id.is_empty());
    let is_inside = context.client.is_of_task();
    // A script of `gpuvine run` sees the exit code 2 of a wrong command line.
    let is_plain = is_inside && std::env::var_os(OF_RUN).is_some();
    let failed = |failure: Failure| {
        if is_plain { Failure { exit: Exit::Task(2), ..failure } } else { failure }
    };
    let (given, command) = getopt::scan(&SRUN, words).map_err(wrong).map_err(failed)?;
    let options = Options(given);
    if options.get("mpi").is_some_and(|kind| kind == "list") {
        return super::print(&["MPI plugin types are...".into(), "none".into()]);
    }
    let Some(program) = command.first() else {
        return Err(failed(Failure::usage("No command given to execute.")));
    };
    let (route, caller) = match options.get("jobid").or_else(|| own.clone()) {
        None => return in_new_job(words, options, context).await,
        named if is_inside && named == own && options.has("pty") => {
            // A step would not have the terminal.
            return Err(std::process::Command::new(program).args(&command[1..]).exec().into());
        }
        named if is_inside && named == own => (Route::Socket(steps_folder()), Caller::Inside),
        Some(named) => {
            let (job, caller) = running(&named, context).await?;
            if options.has("pty") {
                return in_terminal(&job, command, context).await;
            }
            (Route::Job(context.client.clone(), job, OUTSIDE_PATIENCE), caller)
        }
    };
    let ran = async {
        let (step, wishes) = step::describe(&options, command, caller)?;
        let mut keeper = Connection::open(route);
        let code = keeper.run(step, wishes).await;
        if caller != Caller::Inside {
            keeper.close().await;
        }
        code
    };
    ran.await.map(Exit::Task).map_err(|why| failed(Failure::usage(why)))
}

/// The id of the running job with this number.
async fn running(number: &str, context: &Context) -> Result<(String, Caller), Failure> {
    let id = Id::parse(number)?;
    let found = jobs::find(&context.client, std::slice::from_ref(&id), None).await?.pop();
    let is_in_place = found.as_ref().is_some_and(|job| job.details.in_place);
    let caller = if is_in_place { Caller::InPlace } else { Caller::Elsewhere };
    let why = match (found, id.indexes.as_deref()) {
        (Some(job), Some([index])) if job.array.is_some() => {
            return Ok((format!("{}.{index}", job.id), caller));
        }
        (Some(job), None) if job.state == JobStatus::Running => return Ok((job.id, caller)),
        (Some(_), _) => "Job is not running",
        (None, _) => "Invalid job id specified",
    };
    let told = Failure::usage(format!("Unable to confirm allocation for job {number}: {why}"));
    Err(told.hint("check --jobid, or the variable SLURM_JOB_ID"))
}

/// Runs a command with a terminal on the first node of a job, in this directory if it has that.
async fn in_terminal(job: &str, command: &[OsString], context: &Context) -> Result<Exit, Failure> {
    let line = ["sh", "-c", "cd \"$0\" 2>/dev/null; exec \"$@\""].map(OsString::from);
    let folder = std::env::current_dir()?.into_os_string();
    exec::in_job(job, &[&line[..], &[folder], command].concat(), true, &context.client).await
}

async fn in_new_job(
    words: &[OsString],
    options: Options,
    context: &Context,
) -> Result<Exit, Failure> {
    let (slurm, command) = allocation::parse(&SRUN, "SLURM_", words)?;
    let mut job = salloc::describe(&slurm, command, context).await?;
    let is_for_step = |it: &getopt::Given| OF_STEP.contains(&it.name);
    if job.setup.is_in_place && !job.options.tty && job.options.image.is_none() {
        let given = options.0.into_iter().filter(|it| is_for_step(it) || it.name == "test-only");
        let (step, wishes) = step::describe(&Options(given.collect()), command, Caller::InPlace)
            .map_err(Failure::usage)?;
        job.setup.allocation = Some(Allocation::Held);
        let mut signals = Signals::new()?;
        let mut granted = salloc::allocate("srun", job, &slurm, &mut signals, context).await?;
        let folder = folder(&slurm.job)?.into_os_string().into_encoded_bytes().into();
        let code =
            granted.keeper.run(crate::steps::messages::Step { folder, ..step }, wishes).await;
        granted.release(*code.as_ref().unwrap_or(&1)).await;
        return code.map(Exit::Task).map_err(Failure::usage);
    }
    // Otherwise the command is followed like any other, which also brings its files back.
    if let Some(option) = ["immediate", "test-only"].into_iter().find(|it| options.has(it)) {
        return Err(Failure::usage(format!("--{option} works only in place, and without --pty")));
    }
    if !job.setup.is_in_place {
        let told = "no node sees this directory as you: the command gets a copy of the project, \
                    and only the variables of --export";
        context.printer.message(told);
    }
    // As in Slurm, the others continue after a process has failed, unless the user says otherwise.
    let mut line = ["srun", "--kill-on-bad-exit=0"].map(OsString::from).to_vec();
    line.extend(job.options.tty.then(|| "--pty".into()));
    for option in options.0.iter().filter(|it| is_for_step(it) && it.name != "export") {
        let value = if option.value.is_empty() { "" } else { "=" };
        line.push(format!("--{}{value}{}", option.name, option.value.display()).into());
    }
    job.options.command = [&line[..], &["--".into()], command].concat();
    let view = View { quiet: job.setup.is_in_place, ..View::default() };
    run::run(job, view, &context.globals, &context.client, &context.printer).await
}
