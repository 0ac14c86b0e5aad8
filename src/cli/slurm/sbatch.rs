//! `sbatch`

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use serde_bytes::ByteBuf;

use super::allocation::{self, wrong_option};
use super::{Context, place, print};
use crate::api::{JobStatus, JobView};
use crate::cli::args::Globals;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::cli::run::detached::follow;
use crate::cli::{secret, wait};
use crate::client::history::Submission;
use crate::client::in_place::redirection;
use crate::client::job::{Job, JobOptions};
use crate::client::project::Project;
use crate::client::slurm::job::{anchor_files, use_copy};
use crate::client::slurm::{SBATCH, SlurmOptions};
use crate::client::sources::{self, STDIN, Script};
use crate::client::submit::Sender;
use crate::model::contact::ContactLimit;

/// As in Slurm, the element with the highest index has the id of its array.
const LAST_HAS_ID_OF_ARRAY: &str = "[ $SLURM_ARRAY_TASK_ID != $SLURM_ARRAY_TASK_MAX ] || \
    SLURM_JOB_ID=$SLURM_ARRAY_JOB_ID SLURM_JOBID=$SLURM_ARRAY_JOB_ID";

pub(super) async fn run(words: &[OsString], context: &Context) -> Result<Exit, Failure> {
    let (typed, command) = allocation::parse(&SBATCH, "SBATCH_", words)?;
    let mut later = JobOptions { command: command.to_vec(), ..JobOptions::default() };
    let script = read(&typed, command, &mut later.piped_script)?;
    let slurm = script.options().map_err(|error| wrong_option(error.into()))?;
    let slurm = slurm.with(&typed).map_err(Failure::usage)?;
    let (quiet, waits) = (slurm.get("quiet").is_some(), slurm.get("wait").is_some());
    let answer = if slurm.get("parsable").is_some() { "" } else { "Submitted batch job " };
    let mut job = describe(&script, &slurm, later, &|_| {}, context).await?;
    job.submission = Submission::here().map(|mut submission| {
        submission.sbatch = Some(words.to_vec());
        note_defaults(&mut submission);
        Box::new(submission)
    });
    if job.is_test {
        job.request()?;
        context.printer.message("the job can run here; it was not submitted");
        return Ok(Exit::Done);
    }
    sources::add_secrets(&mut job.options, secret::all()?);
    let files = job.options.files.clone();
    let Context { globals, client, printer } = context;
    let sender = Sender { client, progress: printer, quiet };
    let ready = sender.send_files(sender.draft(job).await?).await?;
    let job = sender.detach(&ready).await?;
    job.warnings.iter().flatten().for_each(|warning| printer.message(warning));
    follow(&job.id, &files, &[], globals, client, printer).await?;
    if !quiet {
        print(&[format!("{answer}{}", job.number)])?;
    }
    if waits { Ok(exit(&wait::ended(client, &job.id).await?)) } else { Ok(Exit::Done) }
}

/// The job of an earlier `sbatch` with these arguments, for `gpuvine rerun`. `later` overrides its
/// options, and `adjust` changes them after the merge.
pub(in crate::cli) async fn again(
    words: &[OsString],
    mut later: JobOptions,
    adjust: &dyn Fn(&mut JobOptions),
    globals: &Globals,
) -> Result<Job, Failure> {
    let (typed, command) = allocation::parse(&SBATCH, "SBATCH_", words)?;
    if later.command.is_empty() {
        later.command = command.to_vec();
    }
    let script = read(&typed, &later.command, &mut later.piped_script)?;
    let mut slurm = script.options()?.with(&typed).map_err(Failure::usage)?;
    let (client, printer) = (globals.client()?, Printer::new(globals));
    slurm.job.give_way(&later).tell(&script.path, &printer, false);
    let context = Context { globals: globals.clone(), client, printer };
    let mut job = describe(&script, &slurm, later, adjust, &context).await?;
    sources::add_secrets(&mut job.options, secret::all()?);
    Ok(job)
}

/// Whether a variable changes what `sbatch` submits.
pub(in crate::cli) fn is_default(name: &str) -> bool {
    name.starts_with("SBATCH_") || name == place::IN_PLACE
}

/// Notes those variables, so that a rerun notices if they have changed.
pub(in crate::cli) fn note_defaults(submission: &mut Submission) {
    let names: Vec<OsString> = std::env::vars_os().map(|(name, _)| name).collect();
    submission.note_variables(names.iter().filter(|name| name.to_str().is_some_and(is_default)));
}

fn read(
    typed: &SlurmOptions,
    command: &[OsString],
    piped: &mut Option<ByteBuf>,
) -> Result<Script, Failure> {
    if let Some(wrapped) = typed.get("wrap") {
        if !command.is_empty() {
            return Err(Failure::usage("Script arguments not permitted with --wrap option"));
        }
        return Ok(Script::new("wrap".into(), [b"#!/bin/sh\n:\n", wrapped.as_bytes()].concat())?);
    }
    let Some(file) = command.first() else {
        let script = Script::piped(piped)?;
        let mut script = script.ok_or_else(|| Failure::usage("cannot read standard input"))?;
        script.path = "sbatch".into();
        return Ok(script);
    };
    let name = file.display();
    if std::fs::File::open(file).is_err() {
        return Err(Failure::usage(format!("Unable to open file {name}")));
    }
    let told = || format!("{name} is not a batch script: its first line has to begin with `#!`");
    let script = if file == STDIN { Script::piped(piped) } else { Script::read(file, true) };
    script?.ok_or_else(|| Failure::usage(told()))
}

/// The job in its submitter's directory if nodes see that, and otherwise with a copy of it.
async fn describe(
    script: &Script,
    slurm: &SlurmOptions,
    mut later: JobOptions,
    adjust: &dyn Fn(&mut JobOptions),
    context: &Context,
) -> Result<Job, Failure> {
    let is_named = later.name.is_some() || slurm.has("job-name") || slurm.has("wrap");
    let is_nameless = later.command.is_empty() && !is_named;
    if later.command.is_empty() {
        later.command.push(script.name().into());
    }
    let restarts = slurm.has("requeue") && !slurm.has("no-requeue");
    let restart_on = later.restart_on.or_else(|| restarts.then_some(ContactLimit::DEFAULT));
    let later = JobOptions { restart_on, detach: true, ..later };
    let mut job = sources::for_slurm(script.clone(), slurm, later)?;
    adjust(&mut job.options);
    job.setup.is_slurm = true;
    allocation::resolve(&mut job, &context.client).await?;
    job.differences.iter().for_each(|warning| context.printer.message(warning));
    let is_array = job.options.array.is_some();
    let usual = if is_array { "slurm-%A_%a.out" } else { "slurm-%j.out" };
    let files = &mut job.options.files;
    job.details.output.clone_from(files.output.get_or_insert_with(|| usual.into()));
    job.details.error = files.error.clone().unwrap_or_else(|| job.details.output.clone());
    let project = Project::find(&JobOptions::default(), Path::new(""))?;
    let is_movable = project.is_some() && job.options.chdir.is_none();
    let exports_all = slurm.exports_all != Some(false);
    match place::choose(&mut job, exports_all, Some(script), is_movable, context).await? {
        // The files get the umask, which is the first line, and the errors of later lines.
        None => {
            job.prelude.insert(1, redirection(&job.options.files)?);
            anchor_files(&mut job.options);
            let files = std::mem::take(&mut job.options.files);
            if !job.is_test {
                // This creates missing directories. One that cannot be written may be on the node.
                let _ = files.create_folders();
            }
        }
        Some(why) if context.client.is_of_task() => {
            return Err(Failure::usage(why).hint("a job can submit only jobs that run in place"));
        }
        Some(why) => {
            anchor_files(&mut job.options);
            use_copy(&mut job, project.as_ref());
            if let Some(project) = project.filter(|_| job.options.chdir.is_none()) {
                job.options.out.insert(0, ".".into());
                if !job.start_in.as_os_str().is_empty() {
                    // Scripts also write into `$SLURM_SUBMIT_DIR`.
                    job.options.out.push(project.start_as_result());
                }
            }
            tell_not_in_place(&why, script, &job, context);
        }
    }
    job.prelude.splice(..0, is_array.then(|| LAST_HAS_ID_OF_ARRAY.into()));
    job.setup.variables.extend(is_nameless.then(|| ("SLURM_JOB_NAME".to_owned(), None)));
    Ok(job)
}

/// Says what is different because the job gets a copy, and which lines cannot work then.
fn tell_not_in_place(why: &str, script: &Script, job: &Job, Context { printer, .. }: &Context) {
    let gets = match job.options.out.is_empty() {
        false => {
            "gets a copy of the project, and the files that it writes in this directory are \
             downloaded"
        }
        true => "starts without your files, because its directory is in no project",
    };
    let sent: String = script.named_variables().iter().map(|name| format!(", {name}")).collect();
    printer.message(&format!(
        "{why}: the job {gets}; of your variables it gets those of --export{sent}"
    ));
    let lines = script.lines_of_site(job.details.directory.as_ref());
    lines.iter().for_each(|line| printer.message(line));
}

/// As in Slurm, a job that a signal or its user has ended counts as 1.
fn exit(job: &JobView) -> Exit {
    match super::fields::exit_code(job) {
        _ if job.state == JobStatus::Succeeded && !wait::lacks_results(job) => Exit::Done,
        (code @ 1.., 0) => Exit::Task(u8::try_from(code).unwrap_or(1)),
        _ => Exit::Failed,
    }
}
