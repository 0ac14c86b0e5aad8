//! `gpuvine show`

use serde::Serialize;

use super::exit::{Exit, Failure};
use super::jobs::{nodes, state};
use super::latest::named_or_latest;
use super::output::Printer;
use super::usage;
use crate::api::client::{Client, Edited};
use crate::api::{AttemptView, JobView, Revision, messages};
use crate::client::when::with_local_times;
use crate::model::id::whole_job;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;
use crate::results::arrival;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine show llama")]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id [default: your latest job]
    #[arg(value_name = "JOB")]
    job: Option<String>,
}

/// All that is known of a job.
#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    job: JobView,
    revision: Option<Revision>,
    #[serde(skip_serializing_if = "Option::is_none")]
    edited: Option<Edited>,
    /// How well it has used its GPUs, as text for the user.
    #[serde(skip_serializing_if = "Option::is_none")]
    gpu_use: Option<String>,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let job = named_or_latest(args.job, client, printer).await?;
    let find = async |client: &Client| client.find(&job).await;
    let (home, found) = client.until_answered(find).await?;
    let job = home.job(&found.id).await?;
    let whole = whole_job(&job.id);
    let revision = revision_of(whole, &home, client).await;
    let edited = home.edited(whole).await.ok().flatten();
    let gpu_use = usage::of_long_job(client, &job).await;
    printer.value(&Shown { job, revision, edited, gpu_use }, |shown| text(shown).join("\n"))
}

/// The commit of a job. The node that submitted the job has it, and older daemons do not know the
/// question.
pub(super) async fn revision_of(job: &str, home: &Client, client: &Client) -> Option<Revision> {
    match home.revision(job).await {
        Ok(Some(revision)) => Some(revision),
        _ => client.revision(job).await.ok().flatten(),
    }
}

fn text(Shown { job, revision, edited, gpu_use }: &Shown) -> Vec<String> {
    let line = |name: &str, value: &str| format!("{name:<11}{}", printable(value));
    let some = |name: &str, value: &Option<String>| value.as_ref().map(|value| line(name, value));
    let time =
        |name: &str, value: &Option<String>| some(name, &value.as_deref().map(with_local_times));
    let (verb, state) = match job.details.service {
        Some(_) => ("serve", state(job)),
        None => ("run", job.state.to_string()),
    };
    let command = job.command_line.as_ref().map(|typed| {
        let command = match typed.adopted {
            // The first word only separates the command from options.
            Some(_) => ShellCommand::default().args(typed.words.iter().skip(1)),
            None => ShellCommand::new("gpuvine").arg(verb).args(&typed.words),
        };
        line("command", &command.to_string())
    });
    let adopted = job.command_line.as_ref().and_then(|it| it.adopted);
    let adopted =
        adopted.map(|pid| line("adopted", &format!("process {pid}, with `gpuvine adopt`")));
    let directory = job.command_line.as_ref().and_then(|it| it.directory.clone());
    let state = with_local_times(&messages::with_reason(&state, job));
    let mut lines = vec![
        line("job", &format!("{} (number {})", job.id, job.number)),
        line("name", &job.name),
        line("owner", &job.owner),
        line("state", &state),
    ];
    lines.extend(adopted);
    lines.extend(command);
    lines.extend(some("directory", &directory));
    lines.push(line("home", &job.home));
    lines.extend(time("submitted", &job.submitted));
    lines.extend(
        job.earlier.iter().map(|it| line(&format!("attempt {}", it.attempt), &earlier(it))),
    );
    let nodes = nodes(job);
    if job.details.running.is_some() {
        lines.push(line("nodes", &nodes));
    } else if !nodes.is_empty() {
        // Those of several nodes are below.
        let gpus =
            if job.gang.is_some() { String::new() } else { messages::on_gpus(job, &job.gpus) };
        let times = times(job.started.as_deref(), job.ended.as_deref());
        let ran = format!("on {nodes}{gpus}{times}");
        lines.push(line(&format!("attempt {}", job.attempt), &ran));
    }
    for (number, task) in job.gang.iter().flat_map(|gang| &gang.tasks).enumerate() {
        let gpus = messages::on_gpus(job, &task.gpus);
        let code = task.exit_code.map(|code| format!(", exit code {code}")).unwrap_or_default();
        let told = format!("on {}{gpus}: {}{code}", task.node_name, task.state);
        lines.push(line(&format!("node {number}"), &told));
    }
    lines.extend(time("ends by", &job.ends_by));
    lines.extend(job.exit_code.map(|code| line("exit code", &code.to_string())));
    lines.extend(some("GPU use", gpu_use));
    lines.extend(some("results", &arrival::describe(job)));
    lines.extend(messages::notifications(job).iter().map(|told| line("notify", told)));
    lines.extend(time("files", &job.files_removed));
    lines.extend(time("edited", &edited.as_ref().map(edit_times)));
    lines.extend(revision.iter().flat_map(changes));
    lines
}

fn earlier(attempt: &AttemptView) -> String {
    let times = times(attempt.started.as_deref(), Some(&attempt.ended));
    format!("on {}{times}: {}", attempt.node_name, attempt.reason)
}

fn times(started: Option<&str>, ended: Option<&str>) -> String {
    let started = started.map(|at| format!(", from {at}"));
    let ended = ended.map(|at| format!(" to {at}"));
    with_local_times(&started.into_iter().chain(ended).collect::<String>())
}

fn edit_times(Edited { first, last }: &Edited) -> String {
    match first == last {
        true => format!("the code was changed at {last}, while the job ran"),
        false => format!("the code was changed while the job ran, from {first} to {last}"),
    }
}

/// The git commit, and what was not committed.
fn changes(revision: &Revision) -> Vec<String> {
    let is_clean = revision.diff.is_empty() && revision.untracked.is_empty();
    let clean = if is_clean { ", without changes" } else { "" };
    let mut lines = vec![format!("{:<11}{}{clean}", "commit", printable(&revision.commit))];
    lines.extend(
        revision.untracked.iter().map(|it| format!("{:<11}{}", "untracked", printable(it))),
    );
    if !revision.diff.is_empty() {
        lines.push(String::new());
        lines.extend(revision.diff.lines().map(|line| printable(&line.replace('\t', "    "))));
    }
    if revision.is_cut {
        lines.push("(the rest of these changes was not kept: they are too long)".into());
    }
    lines
}
