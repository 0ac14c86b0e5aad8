//! Adapts a job to what its code assumes about the machine, or names the line that has to change.

use crate::client::inference::decision::{Action, Decision, Reason};
use crate::client::inference::facts::{Assumptions, DeviceChoice, SlurmTest};
use crate::client::job::JobOptions;

/// Most lines of one kind that are named.
const LINES_MAX: usize = 3;

pub(super) fn decide(assumptions: &Assumptions, options: &JobOptions, decision: &mut Decision) {
    for test in &assumptions.slurm_tests {
        decide_variable(test, options, decision);
    }

    decision.adapts_python = assumptions.chooses_devices;
    let count = decision.gpus.unwrap_or_else(|| options.gpu_count());
    let is_beyond = |choice: &&DeviceChoice| {
        count > 0 && !options.exclusive && choice.devices.iter().any(|device| *device >= count)
    };
    for choice in assumptions.device_choices.iter().filter(is_beyond).take(LINES_MAX) {
        let named: Vec<String> = choice.devices.iter().map(u32::to_string).collect();
        let own = if count == 1 { "GPU 0".into() } else { format!("GPUs 0 to {}", count - 1) };
        decision.warnings.push(format!(
            "{} sets CUDA_VISIBLE_DEVICES={}, but the job has only {own}: remove that setting, \
             which gpuvine can correct only for Python",
            choice.place,
            named.join(",")
        ));
    }

    for place in assumptions.outside_environments.iter().take(LINES_MAX) {
        decision.warnings.push(format!(
            "{place} activates an environment outside of the project, which is not sent; unless \
             the node has it too, activate it here and remove that line"
        ));
    }
}

fn decide_variable(test: &SlurmTest, options: &JobOptions, decision: &mut Decision) {
    let SlurmTest { variable, file, reader } = test;
    let mut typed = options.env.iter().filter_map(|typed| typed.to_str()?.split('=').next());
    if typed.any(|name| name == *variable) {
        return;
    }

    if let Some(reader) = reader {
        decision.warnings.push(format!(
            "{file} takes {variable} for a sign of Slurm, but {reader} needs its value; if the job \
             fails, remove the variable with `-e {variable}=`"
        ));
    } else {
        let why = format!("{file} takes it for a sign of Slurm; to keep it: -e {variable}=1");
        decision.note(Reason::new(Action::LeaveOut, *variable, why));
        decision.unset_variables.push((*variable).to_owned());
    }
}
