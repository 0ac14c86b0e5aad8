//! Says what a failed job lacked that its user's machine has, and how to repeat the job with it.

use std::path::{Path, PathBuf};

use super::observe::environment;
use crate::api::{JobStatus, JobView};
use crate::client::history::Submission;
use crate::client::project::{Project, list_project, shared_folders};
use crate::fs::lexical::normalized;
use crate::model::files::is_in_or_at;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;
use crate::runtime::site_packages;

/// What programs print about a missing file, in lower case.
const FILE_IS_MISSING: [&str; 6] =
    ["no such file", "filenotfounderror", "not exist", "not found", "not find", "n't find"];

/// What start-up code prints if it expects the variables of `srun`.
const EXPECTS_SRUN: [&str; 2] = ["KeyError: 'SLURM_N", "MASTER_ADDR expected"];

/// Why a job did not get a path.
enum Unsent {
    EarlierResult,
    /// The text says which rule has left the path out.
    LeftOut(String),
}

/// `None` if the output of the job names nothing that this machine has.
pub(crate) fn hint(job: &JobView, output: &str) -> Option<String> {
    if job.state != JobStatus::Failed || job.exit_code.is_none() || job.array.is_some() {
        return None;
    }
    let submission = Submission::read(&job.id).filter(|submission| submission.sbatch.is_none())?;
    let directory = Path::new(&submission.directory);
    let project = Project::around(directory, &shared_folders())?;

    let rerun = ShellCommand::new("gpuvine rerun").arg(&job.id);
    // A program that lacks a variable names it, or lacks a module of the project.
    let is_missed = |name: &&String| match name.as_str() {
        "PYTHONPATH" => output.contains("No module named "),
        name => output.contains(name),
    };
    if let Some(name) = submission.lacks_variables.iter().find(is_missed) {
        let rerun = rerun.literal("-e").arg(name);
        let told =
            format!("you have exported {name}, but the job did not get it; to pass it: {rerun}");
        return Some(printable(&told));
    }
    if submission.lacks_packages
        && let Some(message) = missing_package(output, &project)
    {
        return Some(printable(&format!("{message}: {}", rerun.literal("--auto"))));
    }
    let (path, why) = missing_path(output, &project)?;
    let shown = path.strip_prefix(directory).unwrap_or(&path);
    let (why, rerun) = match why {
        // The job may go on writing it, and `--data` would discard that.
        Unsent::EarlierResult => ("a result of an earlier job".into(), rerun.literal("--auto")),
        Unsent::LeftOut(why) => (why, rerun.literal("--data").arg(shown)),
    };
    let shown = shown.display();
    Some(printable(&format!(
        "{shown} is on this machine, but was not sent ({why}); to send it: {rerun}"
    )))
}

/// The hint for start-up code that has taken the job for one of `srun`. gpuvine does not find such
/// code in an installed package.
pub(crate) fn slurm_hint(job: &JobView, output: &str) -> Option<String> {
    let is_of_slurm = Submission::read(&job.id)?.sbatch.is_some();
    let has_sign = EXPECTS_SRUN.iter().any(|sign| output.contains(sign));
    (has_sign && !is_of_slurm).then(|| {
        let rerun = ShellCommand::new("gpuvine rerun").arg(&job.id);
        format!(
            "the program may have taken the job for one of Slurm; to hide Slurm's variables: {rerun} \
             -e SLURM_PROCID= -e SLURM_JOB_ID="
        )
    })
}

fn missing_package(output: &str, project: &Project) -> Option<String> {
    let prefix = environment::find(project, &["python".into()], None, None)?;
    let site = site_packages(&prefix)?;
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';

    let modules =
        output.rsplit("No module named ").take(output.matches("No module named ").count());
    let mut modules = modules
        .filter_map(|rest| rest.trim_start_matches('\'').split(|letter| !is_part(letter)).next());
    let module = modules.find(|module| !module.is_empty() && has_module(&site, module));
    let programs = output.lines().filter(|line| line.ends_with("not found"));
    let mut programs = programs.filter_map(|line| line.rsplit(": ").nth(1));
    let program =
        programs.find(|name| !name.contains('/') && prefix.join("bin").join(name).is_file());

    Some(format!(
        "{} has {}, but the job did not get its packages; to install them",
        environment::name_of(&prefix, project),
        module.or(program)?
    ))
}

/// An editable package has only a `.pth` file and its metadata there.
fn has_module(site: &Path, module: &str) -> bool {
    let mut names = site.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name.to_string_lossy().split(['.', '-']).next() == Some(module))
}

/// A path that the output calls missing and that exists here, and why it was not sent.
fn missing_path(output: &str, project: &Project) -> Option<(PathBuf, Unsent)> {
    let start = project.root.join(&project.folder);
    let is_complaint =
        |line: &&str| FILE_IS_MISSING.iter().any(|sign| line.to_lowercase().contains(sign));
    let words = output
        .lines()
        .rev()
        .filter(is_complaint)
        .flat_map(|line| line.split(['\'', '"']).chain(line.split([' ', ':', ',', '(', ')'])));
    let paths =
        words.filter(|word| !word.trim().is_empty()).map(|word| normalized(&start.join(word)));
    let paths: Vec<PathBuf> =
        paths.filter(|path| !start.starts_with(path) && path.exists()).collect();
    if paths.is_empty() {
        return None;
    }

    let scan = list_project(&project.root, &[], None).ok()?;
    let unasked = scan.unasked(&project.root, |_| false).files;
    let is_shared = shared_folders();
    for path in paths {
        let inside =
            path.strip_prefix(&project.root).unwrap_or(&path).as_os_str().as_encoded_bytes();
        if unasked.keys().any(|file| is_in_or_at(file, inside)) {
            return Some((path, Unsent::EarlierResult));
        } else if let Some(entry) = scan.left_out.iter().find(|entry| path.starts_with(&entry.at)) {
            if entry.is_ignored_by_git() || entry.at.is_symlink() {
                return Some((entry.at.clone(), Unsent::LeftOut(entry.why.clone())));
            }
        } else if !path.starts_with(&project.root) && !is_shared(&path) {
            return Some((path, Unsent::LeftOut("outside of the project".into())));
        }
    }
    None
}
