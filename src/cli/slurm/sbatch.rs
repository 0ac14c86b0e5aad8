//! `sbatch`

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::allocation::{self, wrong_option};
use super::{Context, print};
use crate::api::{JobStatus, JobView};
use crate::cli::exit::{Exit, Failure};
use crate::cli::run::detached::follow;
use crate::cli::{secret, wait};
use crate::client::in_place::{input_from, own_umask, redirection};
use crate::client::job::output::OpenMode;
use crate::client::job::{Job, JobOptions, Merge as _};
use crate::client::project::Project;
use crate::client::slurm::{SBATCH, SlurmOptions};
use crate::client::sources::{self, STDIN, Script};
use crate::client::submit::Sender;
use crate::model::contact::ContactLimit;
use crate::model::text::shorten;

/// Words in a script that need the files of the submitter's site.
const OF_SITE: [&str; 7] =
    ["module ", "ml ", "conda activate", "mamba activate", "source activate", "~/", "$HOME"];

/// As in Slurm, the element with the highest index has the id of its array.
const LAST_HAS_ID_OF_ARRAY: &str = "[ $SLURM_ARRAY_TASK_ID != $SLURM_ARRAY_TASK_MAX ] || \
    SLURM_JOB_ID=$SLURM_ARRAY_JOB_ID SLURM_JOBID=$SLURM_ARRAY_JOB_ID";

/// Most lines of a script that are named for that.
const LINES_MAX: usize = 5;

pub(super) async fn run(words: &[OsString], context: &Context) -> Result<Exit, Failure> {
    let (typed, command) = allocation::parse(&SBATCH, "SBATCH_", words)?;
    let script = read(&typed, command)?;
    let mut slurm = script.options().map_err(|error| wrong_option(error.into()))?;
    slurm.merge(typed);
    let (quiet, waits) = (slurm.get("quiet").is_some(), slurm.get("wait").is_some());
    let answer = if slurm.get("parsable").is_some() { "" } else { "Submitted batch job " };
    let is_test = slurm.get("test-only").is_some();
    if script.is_converted {
        let path = script.path.display();
        context.printer.message(&format!("{path} was saved for Windows, and runs as plain text"));
    }
    slurm.job.name.get_or_insert_with(|| script.name());
    let is_nameless =
        command.is_empty() && ["job-name", "wrap"].iter().all(|it| slurm.get(it).is_none());
    let mut job = describe(script, slurm, command, context).await?;
    allocation::follow_slurm(&mut job);
    job.setup.variables.extend(is_nameless.then(|| ("SLURM_JOB_NAME".to_owned(), None)));
    if is_test {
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

fn read(typed: &SlurmOptions, command: &[OsString]) -> Result<Script, Failure> {
    if let Some(wrapped) = typed.get("wrap") {
        if !command.is_empty() {
            return Err(Failure::usage("Script arguments not permitted with --wrap option"));
        }
        return Ok(Script::new("wrap".into(), [b"#!/bin/sh\n:\n", wrapped.as_bytes()].concat())?);
    }
    let Some(file) = command.first() else {
        let script = Script::read(&STDIN.into(), true)?;
        let mut script = script.ok_or_else(|| Failure::usage("cannot read standard input"))?;
        script.path = "sbatch".into();
        return Ok(script);
    };
    let name = file.display();
    if std::fs::File::open(file).is_err() {
        return Err(Failure::usage(format!("Unable to open file {name}")));
    }
    let told = || format!("{name} is not a batch script: its first line has to begin with `#!`");
    Script::read(file, true)?.ok_or_else(|| Failure::usage(told()))
}

/// The job in its submitter's directory if nodes see that, and otherwise with a copy of it.
async fn describe(
    script: Script,
    mut slurm: SlurmOptions,
    command: &[OsString],
    context: &Context,
) -> Result<Job, Failure> {
    let mut details = allocation::apply(&mut slurm, context).await?;
    if slurm.job.preemptible && slurm.get("no-requeue").is_some() {
        return Err(Failure::usage(
            "--preemptible cannot be used with --no-requeue: leave out one",
        ));
    }
    if slurm.job.preemptible {
        // Otherwise each attempt would erase the output of those before it.
        slurm.job.files.open_mode.get_or_insert(OpenMode::Append);
    }
    if slurm.get("requeue").is_some() && slurm.get("no-requeue").is_none() {
        slurm.job.restart_on = Some(ContactLimit::DEFAULT);
    }
    if let Some(indexes) = slurm.job.array.as_ref().map(|array| &array.indexes) {
        let step = indexes.get(1).map_or(1, |second| second.abs_diff(indexes.get(0).unwrap_or(0)));
        let step = if indexes.ranges().count() == 1 { step } else { 1 };
        slurm.job.env.push(format!("SLURM_ARRAY_TASK_STEP={step}").into());
    }
    let usual = if slurm.job.array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
    let files = &mut slurm.job.files;
    details.output.clone_from(files.output.get_or_insert_with(|| usual.into()));
    details.error = files.error.clone().unwrap_or_else(|| details.output.clone());
    if let Some(file) = command.first() {
        details.script = std::path::absolute(file)?.to_string_lossy().into_owned();
    }
    let command = if command.is_empty() { vec![script.name().into()] } else { command.to_vec() };
    let later = JobOptions { command, detach: true, ..JobOptions::default() };
    let exports_all = slurm.exports_all != Some(false);
    let input = slurm.get("input").map(|_| input_from(&slurm.text("input"))).transpose()?;
    let mut lines: Vec<String> =
        slurm.job.array.iter().map(|_| LAST_HAS_ID_OF_ARRAY.into()).collect();
    let mut job = sources::for_slurm(script.clone(), slurm.clone(), later.clone(), false)?;
    if allocation::try_in_place(&mut job, exports_all, context).await? {
        let files = std::mem::take(&mut job.options.files);
        lines.splice(..0, [format!("umask {:o}", own_umask())]);
        lines.push(redirection(&files)?);
        lines.extend(input);
        return Ok(Job { details, prelude: lines.join("; "), ..job });
    }
    if context.client.is_of_task() {
        let told = format!("no node sees {} as you", allocation::folder(&slurm.job)?.display());
        return Err(Failure::usage(told).hint("a job can submit only jobs that run in place"));
    }
    lines.extend(input);
    // The output is written on this machine, and belongs into the job's directory.
    let folder = allocation::folder(&slurm.job)?;
    let there = folder.to_string_lossy().replace('%', "%%");
    for file in [&mut slurm.job.files.output, &mut slurm.job.files.error].into_iter().flatten() {
        *file = Path::new(&there).join(&*file).to_string_lossy().into_owned();
    }
    let project = Project::find(&JobOptions::default(), Path::new(""))?;
    if let Some(project) = &project {
        slurm.job.chdir = slurm.job.chdir.map(|named| project.relative(&folder).unwrap_or(named));
    }
    tell_not_in_place(&script, &folder, project.is_some(), context);
    let mut job = sources::for_slurm(script, slurm, later, project.is_some())?;
    if project.is_some() && job.options.chdir.is_none() {
        job.options.out = vec![".".into()];
    }
    Ok(Job { details, prelude: lines.join("; "), ..job })
}

/// Says what is different because no node sees the directory, and which lines cannot work then.
fn tell_not_in_place(script: &Script, folder: &Path, has_project: bool, context: &Context) {
    let gets = match has_project {
        true => "gets a copy of the project, and what it writes here comes back",
        false => "starts without your files, because this is no project directory",
    };
    let sent: String = script.named_variables().iter().map(|name| format!(", {name}")).collect();
    context.printer.message(&format!(
        "no node sees {} as you: the job {gets}; of your variables it gets those of --export{sent}",
        folder.display()
    ));
    let (text, own) = (script.text(), folder.to_string_lossy());
    let home = std::env::var("HOME").ok().filter(|home| home.len() > 1);
    let is_of_site = |line: &str| {
        let has_word = |word: &&str| line.starts_with(word) || line.contains(&format!(" {word}"));
        let has_path = line.contains(&*own) || home.as_ref().is_some_and(|it| line.contains(it));
        !line.starts_with('#') && (OF_SITE.iter().any(has_word) || has_path)
    };
    let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| is_of_site(line));
    for (number, line) in lines.take(LINES_MAX) {
        let (path, line) = (script.path.display(), shorten(line.into(), 60));
        context.printer.message(&format!("{path} line {number} may not work there: {line}"));
    }
}

/// As in Slurm, a job that a signal or its user has ended counts as 1.
fn exit(job: &JobView) -> Exit {
    match super::fields::exit_code(job) {
        _ if job.state == JobStatus::Succeeded && !wait::lacks_results(job) => Exit::Done,
        (code @ 1.., 0) => Exit::Task(u8::try_from(code).unwrap_or(1)),
        _ => Exit::Failed,
    }
}
