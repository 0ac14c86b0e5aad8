//! Options of `gpuvine run` that are in files: a job file, or the `#SBATCH` lines of a script.
//!
//! They are parsed like options on the command line, and as if they were typed before them. So all
//! options work in files, and what the user types wins.

mod job_file;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};

use super::Args;
use super::interpreter::{run_file, warning};
use super::notify;
use super::project::{NO_PROJECT, Project};
use super::sbatch::Script;
use super::steps;
use crate::cli::exit::Failure;
use crate::cli::explain_numbers;
use crate::cli::output::Printer;
use crate::cli::secret;
use crate::model::text::printable;

/// Options and a command from one source.
#[derive(Debug, Default)]
struct Source {
    /// As on the command line.
    options: Vec<OsString>,
    /// Empty if it names no command.
    command: Vec<OsString>,
}

/// Adds the options of the job file and of the script to those that were typed.
pub(in crate::cli) fn complete(
    mut args: Args,
    matches: &ArgMatches,
    printer: &Printer,
) -> Result<Args, Failure> {
    args.notifications.hide();
    let mut sources = Vec::new();
    if let Some(file) = args.file.take() {
        sources = vec![job_file::read(&file)?, typed(matches)];
        args = parse(&sources, &file)?;
        if args.file.is_some() {
            let told = format!("{}: a job file cannot name another one", file.display());
            return Err(Failure::usage(told));
        }
    }
    check_exists(&args)?;
    let has_several = args.nodes.is_some_and(|nodes| nodes > 1);
    args.starts_steps = steps::are_started_by(&args.command, has_several);
    let only_here = is_only_here(&args);
    let project = Project::find(&args)?;
    let is_sent = project.as_ref().is_some_and(|project| {
        only_here && args.command.first().is_some_and(|file| project.has(Path::new(file)))
    });
    let Some(script) = Script::read(args.command.first(), only_here && !is_sent)? else {
        if is_sent {
            let name = args.command.first().map(Path::new).and_then(Path::file_name);
            let name = printable(&name.unwrap_or_default().to_string_lossy());
            args.script_name = Some(name);
            args.command = run_file(args.command)?;
        } else if only_here && !args.quiet {
            let name = args.command.first().map(|name| name.to_string_lossy()).unwrap_or_default();
            if project.is_none() && !args.no_upload {
                return Err(Failure::usage(format!(
                    "{} is not sent: {NO_PROJECT}",
                    printable(&name)
                )));
            }
            printer.message(&format!(
                "{name} is not sent to the node: only scripts are, and they begin with `#!`, e.g. \
                 #!/bin/bash"
            ));
        }
        warning(&args.command).iter().for_each(|warning| printer.message(warning));
        return Ok(args);
    };
    if !script.is_for_slurm {
        args.script_name = Some(script.name());
        args.typed.clone_from(&args.command);
        args.command = script.command(args.command);
        return Ok(args);
    }
    if sources.is_empty() {
        sources.push(typed(matches));
    }
    let options = |nodes| script.options(project.is_none(), nodes);
    sources.insert(0, Source { options: options(1)?, command: Vec::new() });
    args = parse(&sources, &script.path)?;
    if let Some(nodes @ 2..) = args.nodes {
        sources[0].options = options(nodes)?;
        args = parse(&sources, &script.path)?;
    }
    if let Some(line) = script.signal_line.filter(|_| args.time.is_none()) {
        let path = script.path.display();
        return Err(Failure::usage(format!("{path} line {line}: --signal needs --time")));
    }
    if project.is_some() {
        args.start_in.clone_from(&script.start_in);
    }
    args.is_for_slurm = true;
    if !args.quiet {
        tell_lost(&script, printer);
    }
    args.typed.clone_from(&args.command);
    args.command = script.command(args.command);
    Ok(args)
}

/// Adds the user's secrets to the variables of a job. Those of `-e` win. The default of
/// `--notify` is stored with them, but the job does not get it.
pub(in crate::cli) fn add_secrets(args: &mut Args) -> Result<(), Failure> {
    for (name, value) in secret::all()? {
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
    Ok(())
}

/// Tells the user what a script for Slurm does not get here.
fn tell_lost(script: &Script, printer: &Printer) {
    let path = script.path.display();
    if !script.ignored.is_empty() {
        printer.message(&format!("{path}: ignored {}", script.ignored.join(", ")));
    }
    if let Some(variables) = &script.variables {
        let sent: String = variables.iter().map(|name| format!("{name} and ")).collect();
        let told = format!("{path}: only {sent}what -e names is sent from your environment");
        printer.message(&told);
    }
}

/// Refuses a script that does not exist: no node has it either. A name without a folder may be a
/// program of the node.
fn check_exists(args: &Args) -> Result<(), Failure> {
    let Some(path) = args.command.first().map(Path::new) else { return Ok(()) };
    let is_here = path.components().count() > 1 || path.extension().is_some_and(|it| it == "py");
    let is_elsewhere = args.chdir.is_some() || args.project.is_some() || args.image.is_some();
    let starts_here = !is_elsewhere && path.is_relative();
    if !is_here || !starts_here || args.no_upload || path.exists() {
        return Ok(());
    }
    let told = format!("{} does not exist here", printable(&path.to_string_lossy()));
    Err(Failure::usage(told).hint("for a program of the node, use its whole path"))
}

/// Whether the command is a file here that a node cannot find: a job starts in a new directory.
fn is_only_here(args: &Args) -> bool {
    let Some(path) = args.command.first().map(Path::new).filter(|_| args.chdir.is_none()) else {
        return false;
    };
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = std::env::split_paths(&folders).filter(|folder| folder.is_absolute());
    let is_program = path.components().count() == 1 && folders.any(|it| it.join(path).is_file());
    path.is_relative() && path.is_file() && !is_program
}

fn options() -> Command {
    Args::augment_args(Command::new("run")).args_override_self(true)
}

/// The options that were typed or come from environment variables.
fn typed(matches: &ArgMatches) -> Source {
    let matches = matches.subcommand().map_or(matches, |(_, matches)| matches);
    let mut source = Source::default();
    for option in options().get_arguments() {
        let id = option.get_id().as_str();
        let is_default = matches.value_source(id).is_none_or(|it| it == ValueSource::DefaultValue);
        if is_default || id == "file" {
            continue;
        }
        let values = matches.get_raw(id).into_iter().flatten();
        match option.get_long() {
            None => source.command.extend(values.map(ToOwned::to_owned)),
            Some(name) if option.get_action().takes_values() => {
                source.options.extend(values.map(|value| {
                    let mut option = OsString::from(format!("--{name}="));
                    option.push(value);
                    option
                }));
            }
            Some(name) => source.options.push(format!("--{name}").into()),
        }
    }
    source
}

/// Whether options of a new job were typed.
pub(in crate::cli) fn are_typed(matches: &ArgMatches) -> bool {
    !typed(matches).options.is_empty()
}

/// Parses the options of all sources. Later ones win. `file` is the source that was added last.
fn parse(sources: &[Source], file: &Path) -> Result<Args, Failure> {
    let command = sources.iter().rev().map(|source| &source.command).find(|it| !it.is_empty());
    let options = sources.iter().flat_map(|source| &source.options);
    let mut line = vec![OsString::from("run")];
    line.extend(options.cloned());
    line.push("--".into());
    line.extend(command.into_iter().flatten().cloned());
    let matches = self::options().try_get_matches_from(line);
    matches.and_then(|matches| Args::from_arg_matches(&matches)).map_err(|error| {
        let named = |kind| match error.get(kind) {
            Some(ContextValue::String(name)) => Some(name.trim_start_matches('-')),
            _ => None,
        };
        let file = file.display();
        match (error.kind(), named(ContextKind::InvalidArg), named(ContextKind::SuggestedArg)) {
            (ErrorKind::UnknownArgument, Some(key), Some(known)) => {
                Failure::usage(format!("{file}: unknown key `{key}`; did you mean `{known}`?"))
            }
            (ErrorKind::UnknownArgument, Some(key), None) => {
                let told = Failure::usage(format!("{file}: unknown key `{key}`"));
                told.hint("the keys are the long options of `gpuvine run --help`")
            }
            _ => {
                // The usage comes after an empty line.
                let text = explain_numbers(&error.render().to_string());
                let text = text.split("\n\n").next().unwrap_or_default();
                let words: Vec<&str> = text.split_whitespace().skip(1).collect();
                Failure::usage(format!("{file}: {}", words.join(" ")))
            }
        }
    })
}
