//! Merges the sources of a job's options: its project, the `#SBATCH` lines of its script, a job
//! file, and the command line. Each is parsed once, and later ones win.

mod assignments;
mod first_word;
mod gpu_packages;
mod interpreter;
pub(crate) mod job_file;
mod named_script;
mod script;
mod usual;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use self::interpreter::{run_file, warning};
pub(crate) use self::script::{FUNCTIONS, STDIN, Script};
use self::usual::Usual;
use super::Error;
use super::job::output::shell_word;
use super::job::{Job, JobOptions, Merge as _, notify, steps};
use super::progress::Progress;
use super::project::{NO_PROJECT, Project};
use super::slurm::{self, SlurmOptions};
use crate::model::text::printable;
use crate::slurm::limits::Limits;

/// Options in a script that only `sbatch` follows.
const OF_SBATCH: [&str; 5] = ["parsable", "partition", "requeue", "wait", "wrap"];

/// Whether the program of a job is in its image or in its data.
fn brings_program(typed: &JobOptions, usual: &JobOptions) -> bool {
    let is_sent =
        |data: &_| typed.command.first().is_some_and(|it| Path::new(it).starts_with(data));
    [typed, usual].iter().any(|it| it.image.is_some() || it.data.iter().any(is_sent))
}

/// Adds the options of its script to those of a job, and puts a script that no node has into the
/// command. `is_detached`: the subcommand detaches the job later.
pub(crate) fn complete(
    mut typed: JobOptions,
    is_detached: bool,
    progress: &dyn Progress,
    quiet: bool,
) -> Result<Job, Error> {
    let around = Project::locate(&typed)?;
    let mut of_project = match around.as_ref().map(Usual::find).transpose() {
        Ok(found) => found.unwrap_or_default(),
        // Version 0.2 does not read the file for such a job, so a mistake must not stop the job.
        Err(error) if !typed.sends_project() => {
            let mistake = error.error.message;
            progress.message(&format!("ignored the options of the project: {mistake}"));
            Usual::default()
        }
        Err(error) => return Err(error),
    };
    let project = around.filter(|_| typed.sends_project());
    of_project.tell(progress, quiet);
    of_project.give_way(&typed, progress, quiet);
    let usual = of_project.for_job(&typed, is_detached);
    assignments::take(&mut typed, &usual)?;
    let has_own_environment = project.is_some() && !brings_program(&typed, &usual);
    let typed_program =
        if has_own_environment { interpreter::leave_environment(&mut typed.command) } else { None };
    let mut options = usual;
    options.merge(typed.clone());
    named_script::check(&options)?;
    first_word::check(&options)?;
    let starts_steps = steps::are_started_by(
        &options.command,
        options.has_several_nodes() || options.names_processes(),
    );
    let only_here = is_only_here(&options);

    let first = options.command.first().cloned().unwrap_or_default();
    let is_sent = only_here && project.as_ref().is_some_and(|it| it.has(Path::new(&first)));
    let mut job = Job { starts_steps, typed_program, ..Job::default() };
    let script = match first == STDIN {
        true => Script::piped(&mut typed.piped_script)?,
        false => Script::read(&first, only_here && !is_sent)?,
    };
    options.piped_script.clone_from(&typed.piped_script);
    match script {
        Some(script) if script.is_for_slurm() => {
            let mut slurm = script.options()?;
            // A directory in the copy of the project contradicts no other option.
            let is_in_copy =
                |folder: &mut OsString| project.is_some() && Path::new(folder).is_relative();
            let start = slurm.job.chdir.take_if(is_in_copy);
            slurm.job.give_way(&typed).tell(&script.path, progress, quiet);
            of_project.give_way(&slurm.job, progress, quiet);
            slurm.job.chdir.merge(start);
            let mut usual = of_project.for_job(&typed, is_detached);
            usual.merge(slurm.job);
            slurm.job = usual;
            if !quiet {
                tell_lost(&script, &slurm, progress)?;
            }
            // A directory that only the node has cannot get files from this machine.
            if typed.chdir.is_none()
                && slurm.job.chdir.as_ref().is_some_and(|folder| Path::new(folder).is_dir())
            {
                slurm::job::anchor_files(&mut slurm.job);
            }
            let mut job = for_slurm(script, &slurm, typed)?;
            slurm::job::use_copy(&mut job, project.as_ref());
            job.differences.extend(gpu_packages::warning(&job.options, project.as_ref()));
            return Ok(job);
        }
        Some(script) => {
            job.script_name = Some(script.name());
            job.typed.clone_from(&options.command);
            options.command = script.command(options.command);
        }
        None => {
            let is_sent_alone = project.is_none() && named_script::send_alone(&mut options);
            let is_sent = is_sent || is_sent_alone && only_here;
            let name = Path::new(&first).file_name().unwrap_or_default();
            if !quiet && (is_sent || name.as_bytes().starts_with(b"python")) {
                misplaced(&options).inspect(|hint| progress.message(hint));
            }
            if is_sent {
                job.script_name = Some(printable(&name.to_string_lossy()));
                options.command = run_file(options.command)?;
            } else if only_here && !quiet {
                tell_unsent(&first, project.is_some() || options.no_upload, progress)?;
            }
            warning(&options.command).iter().for_each(|warning| progress.message(warning));
        }
    }
    options.check()?;
    Ok(Job { options, ..job })
}

/// Says that a program which only this machine has is not sent. Refuses the job if there is no
/// project that could have it, and its user has not said so.
fn tell_unsent(program: &OsString, may_run: bool, progress: &dyn Progress) -> Result<(), Error> {
    let name = printable(&program.to_string_lossy());
    if !may_run {
        return Err(Error::usage(format!("{name} is not sent: {NO_PROJECT}")));
    }
    progress.message(&format!(
        "{name} is not sent to the node: only scripts are, and they begin with `#!`, e.g. #!/bin/bash"
    ));
    Ok(())
}

/// The job of a script for Slurm, by whichever command it is submitted. `later` has its command,
/// and options that come before `slurm`.
pub(crate) fn for_slurm(
    script: Script,
    slurm: &SlurmOptions,
    later: JobOptions,
) -> Result<Job, Error> {
    let mut job = slurm::job::describe(slurm, later, script.calls_srun())?;
    let options = &mut job.options;
    options.name.get_or_insert_with(|| script.name());
    if slurm.exports_all != Some(false) {
        options.env.splice(..0, script.named_variables().into_iter().map(OsString::from));
    }
    if slurm.has("overcommit") {
        job.differences.push("ignored --overcommit".into());
    }
    if script.is_converted {
        let path = script.path.display();
        job.differences.push(format!("{path} was saved for Windows, and runs as plain text"));
    }
    if script.path.is_file() {
        job.details.script = std::path::absolute(&script.path)?.to_string_lossy().into_owned();
    }
    if slurm.has("input") && !slurm.text("input").eq_ignore_ascii_case("none") {
        job.prelude.push(format!("exec <{}", shell_word(&slurm.text("input"))?));
    }
    job.typed = std::mem::take(&mut options.command);
    options.command = script.command(job.typed.clone());
    Ok(job)
}

/// Adds the user's secrets to the variables of a job. Those of `-e` win. The default of
/// `--notify` is stored with them, but the job does not get it.
pub(crate) fn add_secrets(args: &mut JobOptions, secrets: Vec<(String, OsString)>) {
    for (name, value) in secrets {
        if name == notify::VARIABLE {
            args.notifications.stored = Some(value);
            continue;
        }
        // `-e NAME` copies the variable from here. If there is none, it means the secret.
        args.env.retain(|named| *named != *name || std::env::var_os(&name).is_some());
        let has_name = |variable: &OsString| {
            variable.as_bytes().split(|byte| *byte == b'=').next() == Some(name.as_bytes())
        };
        if !args.env.iter().any(has_name) {
            let mut variable = OsString::from(format!("{name}="));
            variable.push(value);
            args.env.push(variable);
        }
    }
}

/// Tells the user what a script for Slurm does not get here.
fn tell_lost(script: &Script, slurm: &SlurmOptions, progress: &dyn Progress) -> Result<(), Error> {
    let path = script.path.display();
    let ignored = slurm.ignored.iter().filter(|option| OF_SBATCH.contains(&option.name));
    let ignored: Vec<&str> = ignored.map(|option| option.typed.as_str()).collect();
    if !ignored.is_empty() {
        progress.message(&format!("{path}: ignored {}", ignored.join(", ")));
    }
    for name in ["dependency", "exclude", "export"].iter().filter(|name| slurm.is_repeated(name)) {
        progress.message(&format!("{path}: as in Slurm, only the last --{name} counts: join them"));
    }
    for number in script.cut_lines() {
        progress
            .message(&format!("{path} line {number}: as in Slurm, `#` begins a comment: quote it"));
    }
    for name in Limits::own(None).unwrap_or_default().harmful().filter(|_| !slurm.has("propagate"))
    {
        progress.message(&format!(
            "{path} gets your `ulimit` for {name}, unless it has --propagate=NONE"
        ));
    }
    if slurm.exports_all != Some(false) {
        let variables = script.named_variables();
        let sent: String = variables.iter().map(|name| format!("{name} and ")).collect();
        let told = format!("{path}: only {sent}what -e names is sent from your environment");
        progress.news(&told);
    }
    script.lines_of_site(&std::env::current_dir()?).iter().for_each(|line| progress.message(line));
    Ok(())
}

/// Whether the command is a file here that a node cannot find: a job starts in a new directory.
fn is_only_here(args: &JobOptions) -> bool {
    let Some(path) = args.command.first().map(Path::new).filter(|_| args.chdir.is_none()) else {
        return false;
    };
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = std::env::split_paths(&folders).filter(|folder| folder.is_absolute());
    let is_program = path.components().count() == 1 && folders.any(|it| it.join(path).is_file());
    path.is_relative() && path.is_file() && !is_program
}

/// A hint if the arguments of a script have an option that was probably meant for the job.
fn misplaced(options: &JobOptions) -> Option<String> {
    let is_meant = |name: &&str| match *name {
        "--gpus" | "-G" | "--gres" => options.gpus.is_none(),
        "--nodes" => options.nodes.is_none(),
        "--array" | "--detach" | "--gpu-mem" | "--gpu-model" | "--out-shared" | "--preemptible"
        | "--restart-on" => true,
        _ => false,
    };
    let name = options
        .command
        .iter()
        .filter_map(|word| word.to_str()?.split('=').next())
        .find(is_meant)?;
    Some(format!("{name} goes to your script; options of gpuvine come before the command"))
}
