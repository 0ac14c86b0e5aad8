//! `gpuvine run`

mod attached;
pub(super) mod deliver;
pub(super) mod detached;
pub(super) mod explain;
pub(super) mod input;
mod interrupts;
mod lasting;
pub(super) mod output_files;
mod printing;
pub(super) mod session;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command};

use self::attached::Attached;
use self::detached::{Followers, follow, tell_accepted, tell_if_queued};
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::forward::Ports;
use super::output::Printer;
use super::slurm::allocation;
use super::{attach, secret, terminal};
use crate::api::Code;
use crate::api::client::Client;
use crate::client::history::Submission;
use crate::client::job::groups;
use crate::client::job::{Job, JobOptions, Merge as _, merge_fields};
use crate::client::slurm::job::rejection_hint;
use crate::client::sources::{self, job_file};
use crate::client::submit::Sender;

/// The end of the help.
pub(crate) const EXAMPLES: &str = "\
Examples:
\x20 gpuvine run -- nvidia-smi
\x20 gpuvine run --gpus a100:40G:2 -e WANDB_KEY -- python train.py
\x20 gpuvine run -d --name llama -- python train.py
\x20 gpuvine run --data data/imagenet train.py

The exit code is that of the command (128 + signal if it was killed), 124 if it reached its time \
limit, or 1 if it did not run.
Press Ctrl-C to cancel, and again to kill the command immediately.
Press Ctrl-] to detach: the job continues, and the exit code is 75.
With --json, the command's output goes to standard error and the job is printed as JSON.";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) job: JobOptions,
    /// Read options and the command from a TOML file; the command line overrides it
    #[arg(long, value_name = "JOB.TOML", help_heading = groups::SUBMISSION)]
    pub(super) file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) view: View,
}

// How the user follows the job. No documentation: clap would show it as that of the command.
#[derive(Debug, Default, clap::Args)]
pub(super) struct View {
    /// Prefix each line of output with the rank of the node that printed it
    #[arg(short, long, help_heading = groups::SEVERAL_NODES)]
    pub(super) label: bool,
    /// Forward a port of the job to this machine; 9000:8888 makes the job's port 8888 available as
    /// port 9000; can be repeated
    #[arg(short, long, value_name = "[LOCAL:]PORT")]
    pub(super) port: Vec<Ports>,
    /// Keep sending your edits of the project to the running job [default with a terminal]
    #[arg(long, overrides_with = "no_sync", help_heading = groups::FILES)]
    pub(super) sync: bool,
    /// Do not send your edits to a shell or to a job with --tty
    #[arg(long, overrides_with = "sync", help_heading = groups::FILES)]
    pub(super) no_sync: bool,
    /// Submit nothing: show what would be installed, sent and brought back, and which node and GPUs
    /// the job would get if the queue were empty
    #[arg(long, help_heading = groups::SUBMISSION)]
    pub(super) explain: bool,
    /// Print only warnings and the job's output
    #[arg(short, long, help_heading = groups::OUTPUT)]
    pub(super) quiet: bool,
}

merge_fields!(Args: job file view);
merge_fields!(View: label port sync no_sync explain quiet);

impl View {
    /// Whether the job follows edits, if an option says that.
    pub(super) fn syncs(&self) -> Option<bool> {
        (self.sync || self.no_sync).then_some(!self.no_sync)
    }
}

impl Args {
    /// The record from which `gpuvine rerun` can repeat the job of this command line.
    pub(super) fn submission(&self, line: &[OsString]) -> Option<Box<Submission>> {
        let (lines, job_file) = (vec![line.to_vec()], self.file.clone().map(Into::into));
        Some(Box::new(Submission { lines, job_file, ..Submission::here()? }))
    }

    /// Adds the options of the job file and of the script to those that were typed, and the user's
    /// secrets.
    pub(super) fn complete(
        mut self,
        is_detached: bool,
        printer: &Printer,
    ) -> Result<(Job, View), Failure> {
        self.job.notifications.hide();
        if let Some(path) = self.file.take() {
            let mut merged: Self = job_file::read(&path, !self.job.command.is_empty())?;
            let quiet = self.view.quiet || merged.view.quiet;
            merged.job.give_way(&self.job).tell(&path, printer, quiet);
            merged.merge(self);
            self = merged;
        }
        let mut job = sources::complete(self.job, is_detached, printer, self.view.quiet)?;
        if self.view.label && job.options.nodes.is_none() && !job.is_for_slurm {
            return Err(Failure::usage("--label needs --nodes"));
        }
        if !self.view.port.is_empty() && job.options.is_array() {
            return Err(Failure::usage("--port cannot be used with --array: leave out one"));
        }
        sources::add_secrets(&mut job.options, secret::all()?);
        Ok((job, self.view))
    }
}

/// Whether options of a new job were typed.
pub(super) fn are_typed(matches: &ArgMatches) -> bool {
    let matches = matches.subcommand().map_or(matches, |(_, matches)| matches);
    let options = Args::augment_args(Command::new("run"));
    let mut options = options.get_arguments().filter(|option| !option.is_positional());
    options.any(|it| matches.value_source(it.get_id().as_str()) == Some(ValueSource::CommandLine))
}

/// Gives a script for Slurm its nodes, and says where Slurm would differ.
pub(super) async fn resolve(
    job: &mut Job,
    view: &mut View,
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    if job.is_for_slurm && !job.setup.is_slurm {
        Box::pin(allocation::resolve(job, client)).await?;
        job.differences.iter().filter(|_| !view.quiet).for_each(|warning| printer.message(warning));
        view.explain |= job.is_test;
    }
    job.options.is_explained = view.explain;
    Box::pin(super::services::name_owners(&mut job.options, client, printer)).await
}

pub(super) async fn run(
    mut job: Job,
    mut view: View,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    if job.options.tty {
        terminal::require("--tty")?;
    }
    resolve(&mut job, &mut view, client, printer).await?;
    let mut followers = Followers::of(&job.options, &mut view)?;
    let quiet = view.quiet;
    // Only a detached job can give way, so `run` submits it and then attaches to it.
    let attaches = job.options.preemptible && !job.options.detach && !job.options.is_array();
    job.options.detach |= attaches;
    let hint = job.is_for_slurm.then(|| rejection_hint(&job.options));
    let sender = Sender { client, progress: printer, quiet };
    // A rerun holds a lock until its job is accepted, and a terminal takes keys before the start.
    let is_rerun = job.submission.as_ref().is_some_and(|it| it.repeats.is_some());
    let is_repeatable = !(is_rerun || job.options.tty || job.options.detach);
    let again = is_repeatable.then(|| Box::new(job.clone()));
    let mut draft = sender.draft(job).await?;
    draft.is_repeatable = is_repeatable;
    if view.explain {
        return explain::print(&sender.explain(draft).await?, printer);
    }
    let ready = sender.send_files(draft).await?;
    followers.edits = followers.edits.filter(|_| view.sync || ready.submit.files.is_some());
    if ready.submit.detached {
        let job = sender.detach(&ready).await.map_err(Failure::from);
        let job =
            job.map_err(|failure| match hint.filter(|_| failure.error.is(Code::Rejected)) {
                Some(hint) => failure.hint(hint),
                None => failure,
            })?;
        if attaches {
            let Followers { files, ports, edits } = followers;
            follow(&job.id, &Default::default(), &ports, globals, client, printer).await?;
            let args = attach::Args::from_start(job.id.clone(), files, quiet);
            let attached = Box::pin(attach::run(args, globals, client, printer));
            return match edits {
                Some(edits) => edits.during(&job.id, client, printer, attached).await,
                None => attached.await,
            };
        }
        if !quiet {
            tell_accepted(&ready.submit, &job, printer);
        }
        followers.start(&job.id, globals, client, printer).await?;
        if !quiet && !printer.json {
            tell_if_queued(&job, client, printer).await;
        }
        return printer.value(&job, |job| job.id.clone());
    }
    let Followers { files, ports, edits } = followers;
    let attached =
        Attached { files, ports, edits, quiet, has_labels: view.label, rejection_hint: hint };
    attached.run(ready, again, globals, client, printer).await
}

#[cfg(test)]
mod tests;
