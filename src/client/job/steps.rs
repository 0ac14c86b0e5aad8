//! Commands that start processes on all nodes of their job: `srun` and `mpirun`, also in scripts.
//!
//! Such a job runs below a keeper (`crate::steps`). Containers and nodes of earlier versions do not
//! have that program, so they get scripts with fewer options in the job's arguments.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read as _;
use std::num::NonZeroU32;
use std::path::Path;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::JobOptions;
use super::processes::Processes;
use crate::runtime::STEPS;
use crate::runtime::environment::{IN_PLACE, PROGRAM, USES_STEPS};

/// What the keeper of a job's steps is told.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Setup {
    /// Whether the job gets scripts in the place of a keeper.
    #[serde(skip)]
    pub(crate) uses_scripts: bool,
    /// Whether it came through one of Slurm's commands. It then gets Slurm's defaults and messages.
    pub(crate) is_slurm: bool,
    /// Whether it has the folders and the environment of its user.
    pub(crate) is_in_place: bool,
    /// The signal before the time limit.
    pub(crate) warning: Option<(i32, Receivers)>,
    /// Variables of Slurm that differ from those of the node: their values, or `None` to unset
    /// them.
    pub(crate) variables: Vec<(String, Option<String>)>,
    /// Set if the job has no script.
    pub(crate) allocation: Option<Allocation>,
}

/// Which processes of a job get a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Receivers {
    All,
    Script,
    Step(u32),
    Steps,
}

/// When a job without a script ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Allocation {
    /// With the command that has submitted it.
    Held,
    /// When it is cancelled.
    Kept,
}

/// Starts a command that finds `srun` and `scontrol`. On several nodes, it runs on the first one,
/// and the others wait for what it starts there.
const START: &str = include_str!("steps.sh");

const SRUN: &str = include_str!("srun.sh");

const SCONTROL: &str = include_str!("scontrol.sh");

/// How the first node starts commands on the others.
const NODES: &str = include_str!("nodes.py");

/// The variable with the key by which the nodes of a job know each other. Everybody can see the
/// arguments of a command, but not its environment.
const KEY: &str = "GPUVINE_JOB_KEY";

/// Programs that run a script.
const SHELLS: [&str; 4] = ["sh", "bash", "dash", "zsh"];

/// How many arguments of a shell may name or be its script, e.g. `bash -eo pipefail job.sh`.
const WORDS_MAX: usize = 3;

/// How far [`are_started_by`] reads a script.
const TEXT_MAX: u64 = 128 * 1024;

/// Whether a command starts the processes on the nodes of its job itself: `srun`, and on several
/// nodes also `mpirun`, or a shell script that calls one of them.
pub(crate) fn are_started_by(command: &[OsString], has_several: bool) -> bool {
    let Some(program) = command.first() else { return false };
    if !has_several {
        return program == "srun";
    }
    let name = Path::new(program).file_name().unwrap_or_default();
    let text = if SHELLS.iter().any(|shell| name == *shell) {
        // `bash job.sh` or `bash -lc 'mpirun x'`
        let words = command.iter().skip(1).take(WORDS_MAX);
        words.map(|word| read(word).unwrap_or_else(|| word.to_string_lossy().into())).collect()
    } else {
        read(program).filter(|text| is_for_shell(text)).into_iter().collect::<Vec<_>>()
    };
    let ends_word = |c: char| c.is_whitespace() || "\"'`;&|()".contains(c);
    let is_code = |word: &&str| !word.starts_with('#');
    let lines = text.iter().flat_map(|text| text.lines());
    let mut words = lines.flat_map(|line| line.split(ends_word).take_while(is_code));
    is_starter(program) || words.any(|word| is_starter(OsStr::new(word)))
}

fn is_starter(program: &OsStr) -> bool {
    let name = Path::new(program).file_name();
    ["srun", "mpirun", "mpiexec"].iter().any(|starter| name == Some(OsStr::new(starter)))
}

fn read(path: &OsStr) -> Option<String> {
    let mut text = Vec::new();
    let file = Path::new(path).is_file().then(|| File::open(path))?.ok()?;
    file.take(TEXT_MAX).read_to_end(&mut text).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

fn is_for_shell(text: &str) -> bool {
    let first = text.lines().next().unwrap_or_default();
    first.starts_with("#!") && first.ends_with("sh")
}

/// Lets a command start processes on all nodes of its job. `prelude` is a line for `sh` that runs
/// before it.
pub(crate) fn enable(args: &mut JobOptions, is_for_slurm: bool, mut setup: Setup, prelude: &str) {
    let has_several = args.has_several_nodes();
    if is_for_slurm && has_several {
        // As in Slurm. For `mpirun` alone, it is one for each GPU.
        args.ntasks_per_node.get_or_insert(Processes::Number(NonZeroU32::MIN));
    }
    if let Some(processes) = args.ntasks_per_node.take() {
        let number = processes.number(args.gpu_count());
        args.env.push(format!("SLURM_NTASKS_PER_NODE={number}").into());
    }
    // The others only wait for the first one.
    args.keep_going &= !has_several;
    if setup.uses_scripts {
        return add_scripts(args, &setup, prelude);
    }
    let receivers = |only| if only { Receivers::Script } else { Receivers::All };
    setup.warning =
        setup.warning.or_else(|| args.signal.map(|it| (it.signal, receivers(it.command_only))));
    let asks = if setup.is_in_place { IN_PLACE } else { "1" };
    args.env.push(format!("{USES_STEPS}={asks}").into());
    let first = if prelude.is_empty() {
        String::new()
    } else {
        format!("if [ $SLURM_NODEID = 0 ]; then {prelude}; fi; ")
    };
    let missing = "this node has an earlier version of gpuvine: submit the job again";
    let line = format!("{first}exec \"${{{PROGRAM}:?{missing}}}\" {STEPS} \"$@\"");
    let setup = serde_json::to_string(&setup).unwrap_or_default();
    args.command.splice(..0, ["sh", "-c", &line, "gpuvine", &setup].map(OsString::from));
}

fn add_scripts(args: &mut JobOptions, setup: &Setup, prelude: &str) {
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

/// Starts so many copies of a command, if the user wants several.
pub(crate) fn start_copies(
    processes: Option<Processes>,
    keep_going: bool,
    command: Vec<OsString>,
) -> Vec<OsString> {
    let number = match processes {
        None => return command,
        // The job may get more GPUs than it needs.
        Some(Processes::ForEachGpu) => "gpu".to_owned(),
        Some(Processes::Number(number)) => number.to_string(),
    };
    let number = format!("--ntasks-per-node={number}");
    let end_all = format!("--kill-on-bad-exit={}", u8::from(!keep_going));
    let start = ["sh", "-c", SRUN, "srun", &number, &end_all, "--overlap", "--"];
    start.map(OsString::from).into_iter().chain(command).collect()
}

#[cfg(test)]
mod tests;
