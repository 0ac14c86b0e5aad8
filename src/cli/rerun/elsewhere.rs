//! Repeats a job that its user has submitted on another machine.
//!
//! Only the job's home knows its command line then. A dishonest home could choose with that line
//! which files and variables leave this machine, so the user has to confirm it.

use std::ffi::OsString;

use super::options;
use crate::api::client::Client;
use crate::api::{Code, CommandLine, JobView};
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::client::history::Submission;
use crate::client::progress::Progress as _;
use crate::client::user;
use crate::model::shell_command::ShellCommand;

/// Options that a home lists with inferred values. The job's `file_options` replace them.
const INFERRED: [&str; 3] = ["--data=", "--deps=", "--out="];

/// Makes a record of a job on this machine, as if it had been submitted in the current directory.
/// Returns false if the home does not know enough, or if the job belongs to another user.
pub(super) async fn adopt(
    job: &JobView,
    is_confirmed: bool,
    client: &Client,
    printer: &Printer,
) -> Result<bool, Failure> {
    let Some((kept, words)) = job.command_line.as_ref().and_then(|kept| Some((kept, words(kept)?)))
    else {
        return Ok(false);
    };
    let Some(mut submission) = Submission::here() else { return Ok(false) };
    if job.owner != user::owner(client).await? {
        return Ok(false);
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

    let question = format!("submit that in {}?", submission.directory.display());
    if !is_confirmed && !printer.can_ask() {
        return Err(Failure::usage(format!("cannot ask: {question}")).hint("to agree, add --yes"));
    }
    if !is_confirmed && !printer.confirm(&question)? {
        return Err(Code::Failed.error("no job was submitted").into());
    }

    submission.note_variables(typed.job.env.iter());
    submission.after = typed.job.after;
    submission.priority = typed.job.priority.unwrap_or_default();
    submission.lines = vec![line];
    submission.save(job, printer);
    Ok(Submission::read(&job.id).is_some())
}

/// The arguments of `gpuvine run`. `None` if the home has only a part of them.
fn words(kept: &CommandLine) -> Option<Vec<&str>> {
    let file_options = kept.details.file_options.as_ref()?;
    if kept.details.service.is_some() || kept.words.last()?.ends_with('…') {
        return None;
    }

    let (options, command) = kept.words.split_at(kept.words.iter().position(|word| word == "--")?);
    let is_typed = |word: &&String| !INFERRED.iter().any(|option| word.starts_with(option));
    let all = options.iter().filter(is_typed).chain(file_options).chain(command);
    Some(all.map(String::as_str).collect())
}
