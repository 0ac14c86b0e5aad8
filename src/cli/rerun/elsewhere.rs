//! Repeats a job that its user has submitted on another machine.
//!
//! Only the job's home knows its command line then. A dishonest home could choose with that line
//! which files and variables leave this machine, so the user has to confirm it.

use std::ffi::OsString;

use super::options;
use super::rebuild::name_of;
use crate::api::client::Client;
use crate::api::{Code, CommandLine, JobView, messages};
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::client::history::Submission;
use crate::client::job::JobOptions;
use crate::client::progress::{Progress as _, Question};
use crate::client::sources::STDIN;
use crate::client::user;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;

/// Options that a home lists with inferred values. The job's `file_options` replace them.
const INFERRED: [&str; 3] = ["--data=", "--deps=", "--out="];

/// The record that a job would have if it had been submitted in the current directory. `None` if
/// the home does not know enough, or if the job belongs to another user. `now` are the options of
/// the rerun.
pub(super) async fn record(
    job: &JobView,
    now: &JobOptions,
    is_confirmed: bool,
    client: &Client,
    printer: &Printer,
) -> Result<Option<Submission>, Failure> {
    let Some((kept, words)) = job.command_line.as_ref().and_then(|kept| Some((kept, words(kept)?)))
    else {
        return Ok(None);
    };
    let Some(mut submission) = Submission::here() else { return Ok(None) };
    if job.owner != user::owner(client).await? {
        return Ok(None);
    }

    let line: Vec<OsString> =
        ["gpuvine", "run"].into_iter().chain(words.clone()).map(Into::into).collect();
    let typed = options::parse(&line)?;
    let there = kept.directory.as_deref().unwrap_or("another directory");
    printer.message(&format!(
        "job {} was submitted in {there}, and this machine has no record of it; its command line \
         is: {}",
        job.id,
        ShellCommand::new("gpuvine run").args(words)
    ));

    check_variables(&typed.job.env, now)?;

    let question = format!("submit that command line in {}?", submission.directory.display());
    match if is_confirmed { Some(true) } else { printer.ask(&Question::required(question.clone())) }
    {
        Some(true) => {}
        Some(false) => return Err(Code::Failed.error("no job was submitted").into()),
        None => {
            let told = Failure::usage(format!("cannot ask: {question}"));
            return Err(told.hint("to agree, add --yes"));
        }
    }

    submission.name.clone_from(&job.name);
    submission.time_limit_secs = job.details.time_limit_secs;
    submission.after = typed.job.after;
    submission.priority = typed.job.priority.unwrap_or_default();
    submission.lines = vec![line];
    Ok(Some(submission))
}

/// A home keeps only the names of variables, so the user has to type each of them again.
fn check_variables(earlier: &[OsString], now: &JobOptions) -> Result<(), Failure> {
    let is_typed = |name: &&OsString| now.env.iter().any(|word| name_of(word) == name_of(name));
    let missing = earlier.iter().filter(|name| !is_typed(name) && !now.drops("env"));
    let missing: Vec<_> = missing.map(|name| printable(&name.to_string_lossy())).collect();
    let Some(first) = missing.first() else { return Ok(()) };

    let option = ShellCommand::new("-e").arg(first);
    let told =
        format!("only the submitting machine has the values of {}", messages::list(&missing));
    Err(Failure::usage(told).hint(format!("add {option}=VALUE, or {option} to copy it from here")))
}

/// The arguments of `gpuvine run`. `None` if the home has only a part of them.
fn words(kept: &CommandLine) -> Option<Vec<&str>> {
    let file_options = kept.details.file_options.as_ref()?;
    if kept.details.service.is_some() || kept.words.last()?.ends_with('…') {
        return None;
    }

    let (options, command) = kept.words.split_at(kept.words.iter().position(|word| word == "--")?);
    // A script from standard input was not kept.
    if command.get(1).is_some_and(|first| first == STDIN) {
        return None;
    }
    let is_typed = |word: &&String| !INFERRED.iter().any(|option| word.starts_with(option));
    let all = options.iter().filter(is_typed).chain(file_options).chain(command);
    Some(all.map(String::as_str).collect())
}
