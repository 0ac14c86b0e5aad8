//! The hint for a job whose program its node does not have.

use crate::api::JobView;

/// The exit code of a shell that does not find a command.
const NOT_FOUND: i32 = 127;

/// Programs that a Python package installs, and those packages.
const PACKAGES: [(&str, &str); 13] = [
    ("accelerate", "accelerate"),
    ("deepspeed", "deepspeed"),
    ("hf", "huggingface_hub"),
    ("huggingface-cli", "huggingface_hub"),
    ("ipython", "ipython"),
    ("jupyter", "jupyterlab"),
    ("jupyter-lab", "jupyterlab"),
    ("pytest", "pytest"),
    ("tensorboard", "tensorboard"),
    ("torchrun", "torch"),
    ("trl", "trl"),
    ("vllm", "vllm"),
    ("wandb", "wandb"),
];

/// `None` if the output names no missing program, or if nothing is known about that program.
pub(super) fn hint(job: &JobView, output: &str) -> Option<String> {
    if job.exit_code != Some(NOT_FOUND) {
        return None;
    }
    let line = output.lines().rfind(|line| line.ends_with("not found"))?;
    let program = line.rsplit(": ").nth(1)?;
    let words = &job.command_line.as_ref()?.words;
    let (options, command) = words.split_at(words.iter().position(|word| word == "--")?);

    if options.iter().any(|option| option.starts_with("--image")) {
        let is_login = command.iter().any(|word| ["-l", "-lc", "--login"].contains(&word.as_str()));
        return is_login.then(|| {
            "a login shell reads the image's /etc/profile, which may reset PATH: leave out -l"
                .into()
        });
    }
    let (_, package) = PACKAGES.iter().find(|(name, _)| *name == program)?;
    Some(format!(
        "{program} comes with the Python package {package}: add {package} to requirements.txt or \
         pyproject.toml"
    ))
}
