//! The commands of Slurm. This program is one of them if it is started under its name.
//!
//! Other programs parse what they print, so they follow Slurm 22.05 and not the manners of
//! `gpuvine`. `tests/e2e/slurm` compares them with the real ones.

mod accounts;
pub(super) mod allocation;
mod columns;
mod fields;
pub(super) mod install;
mod jobs;
mod nodes;
mod place;
mod sacct;
mod salloc;
pub(super) mod sbatch;
mod scancel;
mod scontrol;
mod sinfo;
mod squeue;
mod srun;
mod step;
mod table;
mod update;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use super::args::{Color, Globals};
use super::exit::{Exit, Failure};
use super::logging;
use super::output::Printer;
use super::wait;
use crate::api::Code;
use crate::api::client::{Client, RESTARTS_WITHIN};
use crate::client::slurm::getopt::{Given, scan_all};
use crate::model::text::printable;
use crate::runtime::SLURM_COMMANDS;
use crate::steps::tell;
use crate::steps::{locally, task_client};

/// An example for each of [`SLURM_COMMANDS`].
const EXAMPLES: [&str; SLURM_COMMANDS.len()] = [
    "sacct -j 1234567890 -o JobID,State,Elapsed",
    "sacctmgr show qos format=Name",
    "salloc --gres=gpu:1 --time=1:00:00",
    "sbatch --gres=gpu:1 --time=2:00:00 train.sh",
    "scancel 1234567890",
    "scontrol show job 1234567890",
    "sinfo -N -o '%N %G %T'",
    "squeue --me",
    "srun --gres=gpu:1 nvidia-smi",
    "sshare -U",
];

/// The version of Slurm whose behaviour they have. Programs choose their options by it.
const VERSION: &str = "22.05.8";

/// What a command works with.
struct Context {
    globals: Globals,
    client: Client,
    printer: Printer,
}

/// Runs a command of Slurm, if the first argument names one.
pub(super) fn main(arguments: &[OsString]) -> Option<ExitCode> {
    let (program, words) = arguments.split_first()?;
    let program = Path::new(program).file_name()?;
    let (name, example) =
        SLURM_COMMANDS.into_iter().zip(EXAMPLES).find(|(name, _)| program == *name)?;
    logging::start_for_command(name, Color::Auto);

    let done = match words.first().and_then(|word| word.to_str()) {
        Some("--version" | "-V") => print(&[format!("slurm {VERSION}")]),
        Some("--help" | "--usage") => {
            let mut lines = vec![format!("{name} of gpuvine; see docs/slurm.md. Its options:")];
            lines.extend(crate::client::slurm::getopt::help(options_of(name)));
            lines.push(format!("Example: {example}"));
            print(&lines)
        }
        _ => run(name, words),
    };
    Some(done.map_or_else(|failure| report(name, &failure), Exit::code))
}

fn options_of(program: &str) -> &'static [&'static str] {
    match program {
        "sacct" => &[sacct::OPTIONS],
        "sacctmgr" => &[accounts::SACCTMGR],
        "sshare" => &[accounts::SSHARE],
        "salloc" => &crate::client::slurm::SALLOC,
        "sbatch" => &crate::client::slurm::SBATCH,
        "scancel" => &[scancel::OPTIONS],
        "scontrol" => &[scontrol::OPTIONS],
        "sinfo" => &[sinfo::OPTIONS],
        "squeue" => &[squeue::OPTIONS],
        _ => &crate::client::slurm::SRUN,
    }
}

fn run(name: &str, words: &[OsString]) -> Result<Exit, Failure> {
    let path = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    // A job without a keeper has its own scripts, but a login shell may have reset its PATH.
    let of_job = path("GPUVINE_JOB_ID").and_then(|_| Some(path("TMPDIR")?.join("bin").join(name)));
    let of_task = task_client();
    if let Some(program) = of_job.filter(|program| of_task.is_none() && program.is_file()) {
        return Err(Command::new(program).args(words).exec().into());
    }
    let (dir, socket) = (path("GPUVINE_DIR"), path("GPUVINE_SOCKET"));
    let globals = Globals { dir, socket, json: false, verbose: 0, color: Color::Never };
    let client = match of_task {
        // The job goes on while its daemon is restarted.
        Some(client) => client.retry_for(RESTARTS_WITHIN),
        None => globals.client()?,
    };
    let context = Context { client, printer: Printer::new(&globals), globals };
    let client = &context.client;
    match name {
        "sacct" => wait(locally(sacct::run(words, client))),
        "sacctmgr" => accounts::sacctmgr(words),
        "sshare" => accounts::sshare(words),
        "salloc" => wait(locally(salloc::run(words, &context))),
        "sbatch" => wait(sbatch::run(words, &context)),
        "scancel" => wait(locally(scancel::run(words, client))),
        "scontrol" => wait(scontrol::run(words, client)),
        "sinfo" => wait(sinfo::run(words, client)),
        "squeue" => wait(locally(squeue::run(words, client))),
        _ => wait(locally(srun::run(words, &context))),
    }
}

/// An error whose message is printed as it is, because scripts look for it.
fn verbatim(text: impl Into<String>) -> Failure {
    Code::Verbatim.error(text).into()
}

fn report(name: &str, failure: &Failure) -> ExitCode {
    let error = &failure.error;
    let prefix = if error.is(Code::Verbatim) { String::new() } else { format!("{name}: error: ") };
    for line in [&error.message].into_iter().chain(&error.hints) {
        tell(&format!("{prefix}{line}"));
    }
    match failure.exit {
        Exit::Usage | Exit::Unreachable => Exit::Failed.code(),
        other => other.code(),
    }
}

/// Prints lines with their spaces at the end. A closed pipe is not an error.
fn print(lines: &[String]) -> Result<Exit, Failure> {
    let mut text = String::with_capacity(lines.iter().map(|line| line.len() + 1).sum());
    for line in lines {
        text.push_str(&printable(line));
        text.push('\n');
    }
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(Exit::Done),
    }
}

/// The options of a command that only reads or cancels.
struct Options(Vec<Given>);

impl Options {
    /// Returns the other words, too. A table has only the options that work here.
    fn parse(table: &'static str, words: &[OsString]) -> Result<(Self, Vec<String>), Failure> {
        let unknown = |why: String| Failure::usage(why.replace("Slurm has no", "gpuvine has no"));
        let (given, others) = scan_all(table, words).map_err(unknown)?;
        Ok((Self(given), others))
    }

    /// Adds `--me`.
    fn choose_own(&mut self) {
        self.0.push(Given { name: "me", typed: String::new(), value: OsString::new() });
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|option| option.name == name)
    }

    /// The last value of an option.
    fn get(&self, name: &str) -> Option<String> {
        let option = self.0.iter().rfind(|option| option.name == name)?;
        Some(option.value.to_string_lossy().into_owned())
    }

    /// All values of the options with these names, split at commas outside of brackets.
    fn list(&self, names: &[&str]) -> Vec<String> {
        let options = self.0.iter().filter(|option| names.contains(&option.name));
        options.flat_map(|option| split_list(&option.value.to_string_lossy())).collect()
    }
}

fn split_list(text: &str) -> Vec<String> {
    let mut is_inside = false;
    let parts = text.split(|next| {
        is_inside = next == '[' || is_inside && next != ']';
        next == ',' && !is_inside
    });
    parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Whether a filter lets a value through. An empty one lets all through.
fn allows(filter: &[String], value: &str) -> bool {
    filter.is_empty() || filter.iter().any(|wanted| wanted == value)
}
