//! `srun` for nodes of earlier versions: scripts with fewer options, in the arguments of the job.
//! They get no new features.

use std::ffi::OsString;

use data_encoding::HEXLOWER;

use crate::client::job::JobOptions;
use crate::slurm::processes::Processes;
use crate::slurm::setup::Setup;

/// Starts a command that finds `srun` and `scontrol`. On several nodes, it runs on the first one,
/// and the others wait for what it starts there.
const START: &str = include_str!("../steps.sh");

const SRUN: &str = include_str!("../srun.sh");

const SCONTROL: &str = include_str!("../scontrol.sh");

/// How the first node starts commands on the others.
const NODES: &str = include_str!("../nodes.py");

/// The variable with the key by which the nodes of a job know each other. Everybody can see the
/// arguments of a command, but not its environment.
const KEY: &str = "GPUVINE_JOB_KEY";

pub(super) fn add(args: &mut JobOptions, setup: &Setup, prelude: &str) {
    let has_several = args.has_several_nodes();
    let variable = |(name, value): &(String, Option<String>)| match value {
        Some(value) => format!("export {name}={value}"),
        None => format!("unset {name}"),
    };
    let mut lines: Vec<String> =
        [prelude.to_owned()].into_iter().filter(|it| !it.is_empty()).collect();
    // The script `srun` reads the others.
    lines.extend(setup.variables.iter().filter(|it| it.0.starts_with("SLURM_N")).map(variable));
    if let Some((signal, _)) = setup.warning {
        // `srun` lets its processes receive it again.
        lines.push(format!("trap '' {signal}; export SRUN_SIGNAL={signal}"));
    }
    if !lines.is_empty() {
        let line = format!("{}; exec \"$@\"", lines.join("; "));
        args.command.splice(..0, ["sh", "-c", &line, "sh"].map(OsString::from));
    }
    if has_several {
        let key = HEXLOWER.encode(&rand::random::<[u8; 32]>());
        args.env.push(format!("{KEY}={key}").into());
    }
    args.command.splice(..0, start(has_several).map(OsString::from));
}

/// The beginning of such a command.
fn start(has_several: bool) -> [&'static str; 7] {
    ["sh", "-c", START, "gpuvine", SRUN, SCONTROL, if has_several { NODES } else { "" }]
}

/// Puts `srun` before a command that begins with its other options.
pub(super) fn start_copies(args: &mut JobOptions, copies: Processes) {
    let number = format!("--ntasks-per-node={copies}");
    args.command.splice(..0, ["sh", "-c", SRUN, "srun", &number].map(OsString::from));
}

#[cfg(test)]
mod tests;
