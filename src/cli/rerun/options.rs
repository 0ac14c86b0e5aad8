//! The options of `gpuvine rerun`, and how they override those of earlier command lines.

use std::ffi::OsString;
use std::path::Path;

use anyhow::bail;
use clap::builder::Resettable;
use clap::{ArgMatches, Parser as _};

use crate::api::JobView;
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::cli::{Cli, Command, run};
use crate::client::history::Submission;
use crate::client::job::{JobOptions, Merge as _};

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id; JOB.INDEX for one element of an array
    #[arg(value_name = "JOB")]
    pub(super) named: String,
    /// Repeat all elements of an array, also those that have succeeded
    #[arg(long)]
    pub(super) all: bool,
    /// Drop these options of the earlier job, e.g. share,node
    #[arg(long, value_name = "OPTION", value_delimiter = ',', allow_hyphen_values = true)]
    #[arg(value_parser = field_of_option)]
    without: Vec<String>,
    /// Do not ask before repeating a job that was submitted on another machine
    #[arg(short, long)]
    pub(super) yes: bool,
    #[command(flatten)]
    options: Overrides,
}

impl Args {
    /// The options of `gpuvine run` that were typed, with those that the user drops.
    pub(super) fn into_overrides(self) -> run::Args {
        let Overrides(mut typed) = self.options;
        typed.job.dropped = self.without;
        // `gpuvine show` lists `--exclude` as a condition of `--where`.
        if typed.job.drops("filter") {
            typed.job.dropped.push("exclude".into());
        }
        typed
    }
}

/// Parses a value of `--without`: the long name of an option, with or without its hyphens.
fn field_of_option(typed: &str) -> anyhow::Result<String> {
    let name = typed.trim().trim_start_matches('-');
    let run = <run::Args as clap::Args>::augment_args(clap::Command::new("run"));
    let mut options = run.get_arguments();
    match options.find(|option| option.get_long() == Some(name)) {
        Some(_) if ["array", "detach", "each", "file"].contains(&name) => {
            bail!("a rerun keeps its --{name}; submit a new job with `gpuvine run`")
        }
        Some(option) => Ok(option.get_id().to_string()),
        None => bail!("`gpuvine run` has no option --{name}"),
    }
}

/// The options of `gpuvine run`, with an optional command.
#[derive(Debug)]
struct Overrides(run::Args);

impl clap::FromArgMatches for Overrides {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        run::Args::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

impl clap::Args for Overrides {
    fn augment_args(command: clap::Command) -> clap::Command {
        run::Args::augment_args(command).mut_arg("command", |command| {
            command
                .required_unless_present(Resettable::Reset)
                .trailing_var_arg(false)
                .last(true)
                .help("Run this command instead of the earlier one")
        })
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

pub(super) fn none() -> run::Args {
    run::Args { job: JobOptions::default(), file: None, view: run::View::default() }
}

/// The options of the earlier command lines of a job, overridden by those that are `typed` now.
pub(super) fn merged(
    lines: &[Vec<OsString>],
    typed: run::Args,
    printer: &Printer,
) -> Result<run::Args, Failure> {
    let mut all = none();
    for line in lines {
        let later = parse(line)?;
        // The user was told at that time.
        let _ = all.job.give_way(&later.job);
        add(&mut all, later);
    }
    (all.view.quiet, all.job.detach) = (false, false);
    all.job.give_way(&typed.job).tell(Path::new("the earlier job"), printer, typed.view.quiet);
    add(&mut all, typed);
    Ok(all)
}

fn add(all: &mut run::Args, later: run::Args) {
    all.view.no_sync &= !later.view.sync;
    later.job.dropped.iter().for_each(|field| all.view.clear(field));
    all.merge(later);
}

pub(super) fn parse(line: &[OsString]) -> Result<run::Args, Failure> {
    match Cli::try_parse_from(line).map(|cli| cli.command) {
        Ok(Command::Run(args) | Command::Submit(args)) => Ok(args),
        Ok(Command::Rerun(args)) => Ok(args.into_overrides()),
        // The error of the parser may show the value of a variable.
        _ => Err(Failure::usage("this version of gpuvine cannot read the job's command line")
            .hint("submit it with `gpuvine run`; `gpuvine show` prints its command")),
    }
}

/// A command line with what `gpuvine update` has changed in a job, if it has changed anything.
pub(super) fn updates(job: &JobView, submitted: &Submission) -> Option<Vec<OsString>> {
    let limit = job.details.time_limit_secs;
    let options = [
        (job.name != submitted.name).then(|| format!("--name={}", job.name)),
        (job.priority != submitted.priority).then(|| format!("--priority={}", job.priority)),
        (limit != submitted.time_limit_secs).then(|| format!("--time={}s", limit.unwrap_or(0))),
    ];
    let options: Vec<OsString> = options.into_iter().flatten().map(Into::into).collect();
    let start = ["gpuvine", "rerun", job.id.as_str()].map(OsString::from).to_vec();
    (!options.is_empty()).then(|| [start, options].concat())
}
