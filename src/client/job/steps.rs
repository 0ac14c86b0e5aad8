//! Commands that start processes on all nodes of their job: `srun` and `mpirun`, also in scripts.
//!
//! Such a job runs below a keeper (`crate::steps`). So does one with `--ntasks-per-node`.

mod scripts;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read as _;
use std::num::NonZeroU32;
use std::path::Path;

use super::JobOptions;
use crate::model::compat::task::Steps;
use crate::runtime::STEPS;
use crate::runtime::environment::PROGRAM;
use crate::slurm::processes::COPIES;
use crate::slurm::processes::Processes;
use crate::slurm::setup::{Receivers, Setup};

/// Programs that run a script.
const SHELLS: [&str; 4] = ["sh", "bash", "dash", "zsh"];

/// How many arguments of a shell may name or be its script, e.g. `bash -eo pipefail job.sh`.
const WORDS_MAX: usize = 3;

/// How far [`are_started_by`] reads a script.
const TEXT_MAX: u64 = 128 * 1024;

/// Whether a command starts the processes on the nodes of its job itself: `srun`, and in a job
/// with several processes also `mpirun`, or a shell script that calls one of them.
pub(crate) fn are_started_by(command: &[OsString], has_several: bool) -> bool {
    let Some(program) = command.first() else { return false };
    let is_starter = |word: &OsStr| word == "srun" || has_several && is_starter(word);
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
/// before it. Returns what the steps may do, if the job gets a keeper.
pub(crate) fn enable(
    args: &mut JobOptions,
    is_for_slurm: bool,
    mut setup: Setup,
    prelude: &str,
) -> Option<Steps> {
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
        scripts::add(args, &setup, prelude);
        return None;
    }
    let receivers = |only| if only { Receivers::Script } else { Receivers::All };
    setup.warning =
        setup.warning.or_else(|| args.signal.map(|it| (it.signal, receivers(it.command_only))));
    Some(add_keeper(args, &setup, prelude))
}

/// Starts so many copies of a command on each node, if the user wants that. Returns what the
/// steps may do, if the job gets a keeper.
pub(crate) fn start_copies(args: &mut JobOptions, setup: Setup) -> Option<Steps> {
    let copies = args.ntasks_per_node?;
    args.env.push(format!("{COPIES}={copies}").into());
    let ends_all = format!("--kill-on-bad-exit={}", u8::from(!args.keep_going));
    args.command.splice(..0, [&ends_all, "--overlap", "--"].map(OsString::from));
    if setup.uses_scripts {
        scripts::start_copies(args, copies);
        return None;
    }
    let is_alone = copies.number(args.gpu_count()) == 1 && !args.has_several_nodes();
    let input = if is_alone { "--input=0" } else { "--input=none" };
    args.command.splice(..0, ["srun", input].map(OsString::from));
    let warning = args.signal.map(|warning| (warning.signal, Receivers::Steps));
    Some(add_keeper(args, &Setup { copies: Some(copies), warning, ..setup }, ""))
}

fn add_keeper(args: &mut JobOptions, setup: &Setup, prelude: &str) -> Steps {
    let steps = match setup {
        Setup { is_in_place: true, .. } => Steps::InPlace,
        Setup { copies: Some(_), .. } => Steps::OnOwnNode,
        _ => Steps::OnAllNodes,
    };
    let first = if prelude.is_empty() {
        String::new()
    } else {
        format!("if [ $SLURM_NODEID = 0 ]; then {prelude}; fi; ")
    };
    let missing = "this node has an earlier version of gpuvine: submit the job again";
    let line = format!("{first}exec \"${{{PROGRAM}:?{missing}}}\" {STEPS} \"$@\"");
    let setup = serde_json::to_string(setup).unwrap_or_default();
    args.command.splice(..0, ["sh", "-c", &line, "gpuvine", &setup].map(OsString::from));
    steps
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn commands_that_start_processes_on_all_nodes_are_recognized() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("job.sh");
        let text = "#!/bin/bash\n# not with mpirun\nexport OMP=1; time /opt/mpi/bin/mpirun ./x\n";
        fs::write(&script, text).unwrap();
        let starts = |command: &[&str]| {
            are_started_by(&command.iter().map(Into::into).collect::<Vec<_>>(), true)
        };
        assert!(starts(&["srun", "x"]) && starts(&["/opt/mpiexec", "x"]));
        assert!(
            starts(&["sh", "-c", "cd x && (mpirun ./x)"]) && starts(&[script.to_str().unwrap()])
        );
        let script_name = script.to_str().unwrap();
        assert!(starts(&["bash", "-e", script_name]) && starts(&["bash", "-lc", "srun x"]));
        fs::write(&script, text.replace("time", "#")).unwrap();
        assert!(!starts(&[script.to_str().unwrap()]) && !starts(&["sh", "-c", "torchrun x"]));
        assert!(!starts(&["python", "x.py", "mpirun"]) && !starts(&[]));
    }
}
