//! Completes the [`Submission`] of a job while the job is sent.

use std::ffi::OsString;

use super::Sender;
use crate::api::{ExpectedEnd, Submit, SubmitAfter};
use crate::client::history::{Submission, has_input};
use crate::client::inference::Decision;
use crate::client::job::JobOptions;
use crate::client::project::upload::Sent;
use crate::client::project::{Project, is_summary};
use crate::model::compat::task::TaskOptions;
use crate::model::files::{Entry, Kind};
use crate::results::indexes::mark_index;

/// Lets a job that repeats some elements of an array continue that array. It comes after the
/// array, so the jobs after it get the results of both, and its own replace the older ones.
pub(super) fn continue_array(submission: Option<&Submission>, submit: &mut Submit) {
    let Some(Submission { part: Some(part), repeats: Some(old), .. }) = submission else { return };
    submit.after.push(SubmitAfter { job: old.clone(), end: ExpectedEnd::Any });
    let whole_array = Some(part.whole.clone());
    submit.add_options(&TaskOptions { whole_array, ..TaskOptions::default() });
}

/// Notes what the command line alone does not say. `submit` has the ids of the jobs of `--after`.
pub(super) fn note_options(submission: &mut Submission, options: &JobOptions, submit: &Submit) {
    submission.after = submit.after.iter().take(options.after.len()).cloned().collect();
    submission.begin = options.begin;
    // Also a job that gets no project may have files that its user pulls into the project.
    let project = Project::locate(options).ok().flatten();
    submission.index = project.map(|project| mark_index(&project.root));
    submission.sweep.clone_from(&submit.details.sweep);
    submission.priority = submit.priority;
    submission.time_limit_secs = submit.time_limit.map(|limit| limit.secs);
    submission.has_input = submit.stdin && options.piped_script.is_none() && has_input();
    submission.piped_script.clone_from(&options.piped_script);
    submission.notify = options.notifications.hidden();
    submission.note_variables(options.env.iter());
}

/// Notes what a job has got of the user's environment, and what it lacks.
pub(super) fn note_decision(submission: &mut Submission, decision: &Decision) {
    submission.lacks_packages = decision.lacks_packages();
    submission.lacks_variables =
        [&decision.withheld_variables[..], &decision.secret_variables].concat();
    let passed: Vec<OsString> = decision.variables.iter().map(|(name, _)| name.into()).collect();
    submission.note_variables(passed.iter());
}

impl Sender<'_> {
    /// Notes the code of a job. If it repeats another job, tells the user what has changed.
    pub(super) fn note_code(
        &self,
        submission: Option<&mut Submission>,
        sent: &Sent,
        command: &[OsString],
    ) {
        let Some(submission) = submission else { return };
        let is_code = |entry: &&Entry| {
            let path = entry.path.as_slice();
            entry.kind != Kind::Folder && !is_summary(path) && !sent.results.files.contains(path)
        };
        let files: Vec<&Entry> = sent.manifest.entries.iter().filter(is_code).collect();
        if let Some(changes) = submission.note_code(&files, command).filter(|_| !self.quiet) {
            self.progress.message(&changes);
        }
    }
}
