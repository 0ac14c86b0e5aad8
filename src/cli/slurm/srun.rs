//! `srun` outside of a job: it submits one, whose only command is a step.

use std::ffi::OsString;

use super::{Context, allocation};
use crate::cli::exit::{Exit, Failure};
use crate::cli::run::{self, View};
use crate::cli::secret;
use crate::client::job::output::OutputOptions;
use crate::client::job::{Job, processes};
use crate::client::slurm::SRUN;
use crate::client::sources;

/// Options that are for the step, not for its job.
const OF_STEP: [&str; 5] = ["error", "kill-on-bad-exit", "label", "open-mode", "output"];

pub(super) async fn run(words: &[OsString], context: &Context) -> Result<Exit, Failure> {
    let (mut slurm, command) = allocation::parse(&SRUN, "SLURM_", words)?;
    let Some(program) = command.first() else {
        return Err(Failure::usage("No command given to execute."));
    };
    let details = allocation::apply(&mut slurm, context).await?;
    // As in Slurm, the others continue after a process has failed, unless the user says otherwise.
    let mut step = ["srun", "--kill-on-bad-exit=0"].map(OsString::from).to_vec();
    for name in OF_STEP.into_iter().filter(|name| slurm.get(name).is_some()) {
        step.push(format!("--{name}={}", slurm.text(name)).into());
    }
    let exports_all = slurm.exports_all != Some(false);
    let mut options = slurm.job;
    options.files = OutputOptions::default();
    options.nodes = options.nodes.filter(|nodes| *nodes > 1);
    options.command = step.into_iter().chain(["--".into()]).chain(command.to_vec()).collect();
    let name = std::path::Path::new(program).file_name().unwrap_or_default();
    options.name.get_or_insert_with(|| name.to_string_lossy().into_owned());
    processes::divide(&mut options)?;
    let typed = command.to_vec();
    let mut job = Job { options, typed, details, is_for_slurm: true, ..Job::default() };
    let is_in_place = allocation::try_in_place(&mut job, exports_all, context).await?;
    if is_in_place {
        let mut folder = OsString::from("SLURM_SUBMIT_DIR=");
        folder.push(std::env::current_dir()?);
        job.options.env.push(folder);
    } else {
        let told = "no node sees this directory as you: the command gets a copy of the project, \
                    and only the variables of --export";
        context.printer.message(told);
    }
    sources::add_secrets(&mut job.options, secret::all()?);
    let view = View { quiet: is_in_place, ..View::default() };
    run::run(job, view, &context.globals, &context.client, &context.printer).await
}
