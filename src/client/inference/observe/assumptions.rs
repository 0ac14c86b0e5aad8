//! Reads what the code of a job assumes about its machine: which GPUs it has, and whether Slurm has
//! started it.

use super::code::{Code, Language, words};
use crate::client::inference::facts::{Assumptions, DeviceChoice, SlurmTest};
use crate::client::job::Job;

const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// Programs that choose GPUs or a port without regard to the job's variables.
const CHOOSING_PROGRAMS: [&str; 3] = ["accelerate", "deepspeed", "vllm"];

/// Programs that give each process its rank.
const LAUNCHERS: [&str; 5] =
    ["accelerate", "deepspeed", "torch.distributed.launch", "torch.distributed.run", "torchrun"];

/// The variables that programs take for a sign that `srun` has started them.
const SIGNS_OF_SLURM: [&str; 5] =
    ["SLURM_JOBID", "SLURM_JOB_ID", "SLURM_LOCALID", "SLURM_NTASKS", "SLURM_PROCID"];

/// A file with one of these words is the start-up code of a distributed training.
const OF_START_UP: [&str; 3] = ["SLURM_LOCALID", "SLURM_PROCID", "init_process_group"];

/// How statements begin that end a program.
const FAILURES: [&str; 4] = ["raise", "exit(", "sys.exit(", "parser.error("];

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
        slurm_tests: if is_for_slurm { Vec::new() } else { slurm_tests(code) },
        device_choices: scripts().flat_map(device_choices).collect(),
        chooses_devices: starts(&CHOOSING_PROGRAMS) || code.iter().any(sets_devices),
        outside_environments: Vec::new(),
    }
}

fn slurm_tests(code: &[Code]) -> Vec<SlurmTest> {
    let mentioning: Vec<&Code> = code.iter().filter(|code| code.text.contains("SLURM_")).collect();
    let mut tests = Vec::new();
    for variable in SIGNS_OF_SLURM {
        let Some(tester) = mentioning.iter().find(|code| is_tested_in(code, variable)) else {
            continue;
        };
        let mut readers = mentioning.iter().filter(|code| !is_tested_in(code, variable));
        let reader = readers.find(|code| {
            code.lines().any(|(_, line)| words(line).any(|word| word.ends_with(variable)))
        });
        let reader = reader.map(|code| code.name.clone());
        tests.push(SlurmTest { variable, file: tester.name.clone(), reader });
    }
    tests
}

/// Whether start-up code tests if a variable is set, and goes on without it.
fn is_tested_in(code: &Code, variable: &str) -> bool {
    if code.language != Language::Python || !OF_START_UP.iter().any(|word| code.text.contains(word))
    {
        return false;
    }
    let lines: Vec<&str> = code.lines().map(|(_, line)| line).collect();
    lines.iter().enumerate().any(|(index, line)| {
        let next = lines.get(index + 1).copied().unwrap_or_default();
        let insists =
            line.starts_with("assert") || FAILURES.iter().any(|start| next.starts_with(start));
        !insists && is_test(line, variable)
    })
}

/// Whether a line is like `"NAME" in os.environ`, or `if os.getenv("NAME"):`.
fn is_test(line: &str, variable: &str) -> bool {
    let Some((before, rest)) = line.split_once(variable) else { return false };
    let Some(rest) = rest.strip_prefix(['"', '\'']) else { return false };
    if rest.starts_with(" in ") || rest.starts_with(" not in ") {
        return true;
    }

    let is_lookup = before.trim_end_matches(['"', '\'']).ends_with('(');
    let is_condition = line.starts_with("if ") || line.starts_with("elif ");
    let after_call = rest.split_once(')').map_or("", |(_, after)| after);
    is_lookup && (is_condition || after_call.starts_with(" is "))
}

/// Whether code may give `CUDA_VISIBLE_DEVICES` a value.
fn sets_devices(code: &Code) -> bool {
    let mut rests = code.text.split(VISIBLE).skip(1);
    rests.any(|rest| rest.trim_start_matches(['"', '\'', ']', ' ']).starts_with('='))
}

/// The lines of a script that set `CUDA_VISIBLE_DEVICES` to fixed numbers.
fn device_choices(script: &Code) -> impl Iterator<Item = DeviceChoice> {
    script.lines().filter_map(|(number, line)| {
        let value = line.split_once(VISIBLE)?.1.strip_prefix('=')?;
        let value = value.trim_start_matches(['"', '\'']).split([' ', ';', '"', '\'']).next()?;
        let devices = value.split(',').map(|device| device.parse().ok()).collect::<Option<_>>()?;
        Some(DeviceChoice { place: script.place(number), devices })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_start_up_code_that_goes_on_without_a_variable_tests_it() {
        for (lines, expected) in [
            ("elif 'SLURM_JOB_ID' in os.environ:", true),
            ("return \"SLURM_JOB_ID\" in os.environ", true),
            ("if os.getenv('SLURM_JOB_ID'):", true),
            ("on_slurm = os.environ.get('SLURM_JOB_ID') is not None", true),
            ("name = os.environ.get('SLURM_JOB_ID', 'local')", false),
            ("if os.environ['SLURM_JOB_ID'] == '1':", false),
            ("# if 'SLURM_JOB_ID' in os.environ:", false),
            ("assert 'SLURM_JOB_ID' in os.environ", false),
            ("if 'SLURM_JOB_ID' not in os.environ:\r\n    raise OSError", false),
        ] {
            let text = format!("{lines}\ninit_process_group()");
            let mut code = Code { name: String::new(), language: Language::Python, text };
            assert_eq!(is_tested_in(&code, "SLURM_JOB_ID"), expected, "{lines}");

            code.text = lines.into();
            assert!(!is_tested_in(&code, "SLURM_JOB_ID"), "{lines}");
        }
    }
}
