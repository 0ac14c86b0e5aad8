//! Makes a new job from the submission of an old one, by the same steps as the first command.

use std::ffi::{OsStr, OsString};

use super::{Rerun, describe, not_submitted_here, options};
use crate::api::{Code, JobView, SubmitAfter, messages};
use crate::cli::exit::Failure;
use crate::cli::run::{self, View};
use crate::cli::slurm::sbatch;
use crate::client::history::elements::Elements;
use crate::client::history::graph::find;
use crate::client::history::{self, Submission, advice};
use crate::client::job::output::OpenMode;
use crate::client::job::{Job, JobOptions};
use crate::model::shell_command::ShellCommand;
use crate::model::text::shorten;

/// Most command lines that a job can consist of.
const LINES_MAX: usize = 1_000;

/// Most characters of a command or of indexes in a message.
const SHOWN_MAX: usize = 200;

/// How a new job differs from the old one.
#[derive(Default)]
pub(super) struct Changes {
    /// The command line and its options, for the job that the user has named.
    pub(super) line: Option<Vec<OsString>>,
    pub(super) typed: Option<run::Args>,
    pub(super) elements: Elements,
    /// Whether the job is detached also if the old one was not, unless it has a terminal.
    pub(super) detach: bool,
}

pub(super) struct Rebuilt {
    pub(super) job: Job,
    pub(super) view: View,
    /// How the old job has ended and what the new one runs, for the user.
    pub(super) summary: String,
}

impl Rerun<'_> {
    /// Changes the current directory to that of the job.
    pub(super) async fn rebuild(
        &self,
        old: &JobView,
        changes: Changes,
    ) -> Result<Rebuilt, Failure> {
        let Changes { line, typed, elements, detach } = changes;
        let earlier = self.history.get(&old.id).ok_or_else(|| not_submitted_here(old))?;
        self.check_has_no_twin(old)?;
        let mut typed = typed.unwrap_or_else(options::none);
        if line.is_none() {
            (typed.view.quiet, typed.job.begin) = (true, earlier.begin);
        }
        let (now, explains) = (typed.job.clone(), typed.view.explain);
        let after = match now.after.is_empty() && !now.drops("after") {
            true => self.awaited(old, earlier).await?,
            false => now.after.clone(),
        };
        let chosen = old.array.as_ref().map(|view| elements.choose(view, earlier.part.as_ref()));
        let (array, part) = chosen.transpose()?.unzip();
        let has_moved = std::env::current_dir().ok() != Some(earlier.directory.clone().into());
        let mut new = enter(earlier, typed.file.is_some())?;
        new.lines.extend(options::updates(old, earlier));
        let mut args = options::merged(&new.lines, typed, self.printer)?;
        // The same command line a second time would add nothing.
        new.lines.extend(line);
        new.lines.dedup();
        new.job_file = args.file.clone().map(Into::into);
        new.part = part.flatten();
        new.repeats = Some(old.id.clone());
        new.lock.clone_from(&self.lock);
        args.job.piped_script.clone_from(&earlier.piped_script);
        if new.part.is_some() {
            // Slurm's variables describe the whole array.
            args.job.array = new.part.as_ref().and_then(|it| it.whole.to_string().parse().ok());
        }
        let adjust = |options: &mut JobOptions| {
            (options.hold, options.begin) = (now.hold, now.begin);
            options.after.clone_from(&after);
            options.array = array.clone().or_else(|| options.array.take());
            options.detach |= (old.detached || detach || options.preemptible) && !options.tty
                || options.array.is_some();
            if now.notifications.hidden().is_none() && !now.drops("notify") {
                options.notifications.restore(earlier.notify.as_ref());
            }
            drop_overridden(&mut options.env);
        };
        let (mut job, mut view) = match &earlier.sbatch {
            Some(_) if args.file.is_some() => {
                return Err(Failure::usage("a job of sbatch cannot have --file: type the options"));
            }
            Some(words) => {
                sbatch::note_defaults(&mut new);
                (sbatch::again(words, args.job, &adjust, self.globals).await?, args.view)
            }
            None => {
                let is_detached = old.detached && !args.job.tty;
                let (mut job, view) = args.complete(is_detached, self.printer)?;
                adjust(&mut job.options);
                (job, view)
            }
        };
        view.explain = explains;
        job.details.sweep.clone_from(&earlier.sweep);
        // The file also has the output of the elements that are not repeated.
        if new.part.is_some() && !job.options.files.are_for_each_element() {
            job.options.files.open_mode.get_or_insert(OpenMode::Append);
        }
        new.note_variables(job.options.env.iter());
        if !now.drops("env") {
            self.check_variables(old, (earlier, &new), &job, &now.env)?;
        }
        if earlier.has_input && (job.options.detach || !history::has_input()) {
            let told = format!("{} had standard input, which the new job lacks", describe(old));
            self.printer.message(&told);
        }
        let summary = summary(old, &job, &new, has_moved);
        job.submission = Some(Box::new(new));
        Ok(Rebuilt { job, view, summary })
    }

    /// Refuses a job that an interrupted rerun seems to have submitted without saving that.
    fn check_has_no_twin(&self, old: &JobView) -> Result<(), Failure> {
        let is_twin = |job: &&JobView| {
            (&job.name, &job.owner) == (&old.name, &old.owner)
                && job.submitted > old.submitted
                && job.submitted >= old.ended
                && !job.state.is_ended()
                && self.history.get(&job.id).is_none()
        };
        let Some(twin) = self.listed.iter().find(is_twin) else { return Ok(()) };
        let told = format!("{} may already be a rerun of job {}", describe(twin), old.id);
        let hint = format!("wait for its end, or end it with `gpuvine cancel {}`", twin.id);
        Err(Code::Failed.error(told).hint(hint).into())
    }

    /// The jobs that the old job has waited for, each replaced by its latest rerun.
    async fn awaited(
        &self,
        old: &JobView,
        earlier: &Submission,
    ) -> Result<Vec<SubmitAfter>, Failure> {
        if let Some(first) = self.history.obstacle(&old.id, self.client).await? {
            let told = format!("{} cannot run yet: {}", describe(old), self.needs(&first));
            return Err(Code::Rejected.error(told).hint(advice::with_dependents(&first)).into());
        }
        let mut all = Vec::new();
        for SubmitAfter { job, end } in &earlier.after {
            let after = SubmitAfter { job: self.history.latest(job).into(), end: *end };
            if old.started.is_some() && find(&after.job, self.client).await?.is_none() {
                self.printer.message(&format!(
                    "no node knows job {} of --after any more, so its results count as ordinary \
                     files of the project",
                    after.job
                ));
            } else if !all.contains(&after) {
                all.push(after);
            }
        }
        Ok(all)
    }

    /// Refuses a job that would copy other values from the environment than the old one did,
    /// unless its user has `typed` their names.
    fn check_variables(
        &self,
        old: &JobView,
        (earlier, new): (&Submission, &Submission),
        job: &Job,
        typed: &[OsString],
    ) -> Result<(), Failure> {
        let is_typed = |name: &str| typed.iter().any(|word| name_of(word) == name.as_bytes());
        // A job in place gets all variables, of which some differ in each login.
        let matters = |name: &&str| {
            let uses = [format!("${name}"), format!("${{{name}")];
            let mut words = job.options.command.iter().map(|word| word.to_string_lossy());
            !(old.details.in_place || job.setup.is_in_place)
                || sbatch::is_default(name)
                || words.any(|word| uses.iter().any(|text| word.contains(text)))
        };
        let changed = earlier.changed_variables(new).filter(|name| !is_typed(name));
        let (needed, others): (Vec<&str>, Vec<&str>) = changed.partition(matters);
        let told = |names: &[&str]| {
            let names = messages::list(names);
            format!("variables in your shell differ from those of job {}: {names}", old.id)
        };
        if let Some(name) = needed.first() {
            let option = ShellCommand::new("-e").arg(name);
            let hint = format!("restore {name}, or add {option} or {option}=VALUE");
            return Err(Failure::usage(told(&needed)).hint(hint));
        }
        if !others.is_empty() {
            self.printer.message(&told(&others));
        }
        Ok(())
    }
}

/// Goes to the directory of an earlier submission, and begins a new one with its command lines.
fn enter(earlier: &Submission, has_job_file: bool) -> Result<Submission, Failure> {
    let cannot = |why: &dyn std::fmt::Display| {
        let directory = earlier.directory.display();
        Failure::usage(format!("cannot enter {directory}, where the job was submitted: {why}"))
            .hint("submit it with `gpuvine run`; `gpuvine show` prints its command")
    };
    std::env::set_current_dir(&earlier.directory).map_err(|error| cannot(&error))?;
    if let Some(file) = earlier.missing_job_file().filter(|_| !has_job_file) {
        return Err(Failure::usage(format!("the job file {} is gone", file.display()))
            .hint("name another one with --file; repeat a job of the Python package in Python"));
    }
    if earlier.lines.len() >= LINES_MAX {
        let told = format!("the job was repeated {LINES_MAX} times: submit it with `gpuvine run`");
        return Err(Failure::usage(told));
    }
    let new = Submission::here().ok_or_else(|| cannot(&"it was removed"))?;
    Ok(Submission { sbatch: earlier.sbatch.clone(), lines: earlier.lines.clone(), ..new })
}

/// The name in a value of `-e`.
pub(super) fn name_of(variable: &OsStr) -> &[u8] {
    variable.as_encoded_bytes().split(|byte| *byte == b'=').next().unwrap_or_default()
}

/// Keeps only the last value of each variable. An earlier `-e NAME` then need not be set here.
fn drop_overridden(variables: &mut Vec<OsString>) {
    let mut seen = std::collections::BTreeSet::new();
    variables.reverse();
    variables.retain(|variable| seen.insert(name_of(variable).to_vec()));
    variables.reverse();
}

fn summary(old: &JobView, job: &Job, new: &Submission, has_moved: bool) -> String {
    let mut parts = vec![format!("which {}", messages::state_phrase(old.state))];
    if let Some(array) = &job.options.array {
        let noun = if array.indexes.len() == 1 { "element" } else { "elements" };
        parts.push(format!("with the {noun} {}", shorten(array.to_string(), SHOWN_MAX)));
    }
    if let Some(part) = new.part.as_ref().filter(|part| !part.left.is_empty()) {
        parts.push(format!("leaving {} more for the next rerun", part.left.len()));
    }
    if has_moved {
        parts.push(format!("in {}", new.directory.display()));
    }
    let words = if job.typed.is_empty() { &job.options.command } else { &job.typed };
    let command = ShellCommand::default().args(words);
    format!("{}; command: {}", parts.join(", "), shorten(command.to_string(), SHOWN_MAX))
}
