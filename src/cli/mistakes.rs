//! Hints for a command line that `clap` has refused. A hint has to be true, so the suggestions of
//! `clap`, which only compare the spelling, are kept only for typing errors.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::args::words;
use super::synonyms;

/// Options with one letter that mean something else in other programs.
const MEANINGS: [(&str, &str); 3] = [
    // `docker` and `ssh`
    ("--time <", "-t is the time limit, as in Slurm; for a terminal, use --tty"),
    // Slurm
    (
        "--port",
        "-p makes a port of the job available here; in place of a partition, choose with --gpus \
         MODEL:N or --node NODE",
    ),
    // SkyPilot, `sh` and Python
    ("--cpus", "-c is the number of CPUs, as in Slurm; to choose a machine, use --node NAME"),
];

/// Returns the hints, and removes the suggestions of the error that would mislead.
pub(super) fn hints(
    error: &mut clap::Error,
    arguments: &[OsString],
    program: &clap::Command,
) -> Vec<String> {
    let refused = error.get(ContextKind::InvalidSubcommand);
    let refused = refused.or_else(|| error.get(ContextKind::InvalidArg));
    let refused = refused.map(ToString::to_string).unwrap_or_default();
    let words = words(arguments);
    let command = words.first().copied().unwrap_or_default();

    match error.kind() {
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument => {}
        ErrorKind::MissingRequiredArgument if refused.contains("<JOB>") => {
            return vec!["`gpuvine jobs` lists your jobs".into()];
        }
        ErrorKind::MissingRequiredArgument if refused.contains("<COMMAND>") => {
            return vec![format!("for example: gpuvine {command} python train.py")];
        }
        _ => {
            let meant = MEANINGS.iter().filter(|(name, _)| refused.starts_with(name));
            return meant.map(|(_, hint)| (*hint).to_owned()).collect();
        }
    }

    let mut hints = Vec::new();
    if refused.starts_with('-') && is_before_command(&refused, arguments, program) {
        hints.push("the options of a command come after its name".into());
    } else if refused.starts_with('-') {
        hints.extend(option_hint(command, &refused));
    } else if words.iter().take(2).any(|word| *word == refused) {
        hints = synonyms::hints(&words);
    }

    // The advice to put `--` before an unknown option would run that option as a program.
    error.remove(ContextKind::Suggested);
    let mut similar = Vec::new();
    for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg] {
        match error.remove(kind) {
            Some(ContextValue::String(name)) => similar.push(name),
            Some(ContextValue::Strings(names)) => similar.extend(names),
            _ => {}
        }
    }
    if !similar.is_empty() {
        // The usage line has the suggested option, too.
        error.remove(ContextKind::Usage);
    }
    if !hints.is_empty() {
        return hints;
    }

    if refused == command {
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        similar = visible.map(|command| command.get_name().to_owned()).collect();
    }
    similar.retain(|name| is_typing_error(&refused, name));
    if let Some(nearest) = similar.iter().min_by_key(|name| strsim::osa_distance(&refused, name)) {
        let kind = match refused.starts_with('-') {
            true => ContextKind::SuggestedArg,
            false => ContextKind::SuggestedSubcommand,
        };
        error.insert(kind, ContextValue::String(nearest.clone()));
    } else if refused.starts_with('-') && synonyms::submits(command) {
        hints.push("if it is an option of your program, put it after the program's name".into());
    }
    hints
}

/// Whether an option stands before the name of the command, as in `gpuvine --gpus 2 run`.
fn is_before_command(option: &str, arguments: &[OsString], program: &clap::Command) -> bool {
    let command_at = arguments.iter().position(|word| program.find_subcommand(word).is_some());
    let before = &arguments[..command_at.unwrap_or(0)];
    before.iter().any(|word| word.to_string_lossy().starts_with(option))
}

fn option_hint(command: &str, option: &str) -> Option<String> {
    let option = option.split('=').next().unwrap_or(option);
    if let ("rerun", Some(name)) = (command, option.strip_prefix("--no-")) {
        return Some(format!("to drop an option of the earlier job, use --without {name}"));
    }
    synonyms::option_hint(command, option).map(str::to_owned)
}

/// Whether a word is a known name with one slip, or the start of that name.
fn is_typing_error(typed: &str, known: &str) -> bool {
    let typed = typed.trim_start_matches('-').to_lowercase().replace('_', "-");
    let known = known.trim_start_matches('-');
    let slips_max = match typed.len() {
        0..=2 => 0,
        3..=7 => 1,
        _ => 2,
    };
    strsim::osa_distance(&typed, known) <= slips_max || typed.len() > 2 && known.starts_with(&typed)
}
