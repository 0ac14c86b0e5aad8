//! Reads what the code of a job assumes about its machine: which GPUs it has, and whether Slurm has
//! started it.

use super::code::{Code, Language};
use super::slurm;
use crate::client::inference::facts::{Assumptions, DeviceChoice};
use crate::client::job::Job;
use crate::model::gang::names_launcher;

const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// Programs that choose GPUs or a port without regard to the job's variables.
const CHOOSING_PROGRAMS: [&str; 3] = ["accelerate", "deepspeed", "vllm"];

/// Programs that give each process its rank.
const LAUNCHERS: [&str; 5] =
    ["accelerate", "deepspeed", "torch.distributed.launch", "torch.distributed.run", "torchrun"];

/// Whether [`read`] or the search for environments may find something in a file.
pub(super) fn may_assume(code: &Code) -> bool {
    code.language == Language::Shell || code.text.contains(VISIBLE) || code.text.contains("SLURM_")
}

pub(super) fn read(code: &[Code], job: &Job) -> Assumptions {
    let scripts = || code.iter().filter(|code| code.language == Language::Shell);
    let starts = |programs: &[&str]| {
        let mut names = scripts().flat_map(Code::words).filter_map(|word| word.rsplit('/').next());
        names.any(|name| programs.contains(&name))
    };

    // Without a launcher, several processes need Slurm's variables to learn their ranks.
    let options = &job.options;
    let needs_ranks =
        options.ntasks_per_node.is_some() || options.has_several_nodes() && !starts(&LAUNCHERS);
    let is_for_slurm = job.is_for_slurm || job.starts_steps || needs_ranks;
    Assumptions {
        slurm_tests: if is_for_slurm { Vec::new() } else { slurm::tests_in(code) },
        device_choices: scripts().flat_map(device_choices).collect(),
        chooses_devices: starts(&CHOOSING_PROGRAMS)
            || code.iter().any(|code| code.text.contains(VISIBLE)),
        outside_environments: Vec::new(),
        has_launcher: options.has_several_nodes()
            && scripts().any(|script| script.lines().any(|(_, line)| names_launcher(line))),
    }
}

/// The lines of a script that set `CUDA_VISIBLE_DEVICES` to fixed numbers.
fn device_choices(script: &Code) -> impl Iterator<Item = DeviceChoice> {
    let only_prints = |line: &str| line.starts_with("echo ") && !line.contains([';', '&', '|']);
    script.lines().filter(move |(_, line)| !only_prints(line)).filter_map(|(number, line)| {
        let value = line.split_once(VISIBLE)?.1.strip_prefix('=')?;
        let value = value.trim_start_matches(['"', '\'']).split([' ', ';', '"', '\'']).next()?;
        let devices = value.split(',').map(|device| device.parse().ok()).collect::<Option<_>>()?;
        Some(DeviceChoice { place: script.place(number), devices })
    })
}
